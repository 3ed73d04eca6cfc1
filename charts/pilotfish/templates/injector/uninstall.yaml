{{- if and .Values.injector.enabled (include "pilotfish.discovery" .) }}
{{- $name := include "pilotfish.name" . }}
{{- $pod := include "pilotfish.podValues" (list . "uninstall" .Values .Values.injector) | fromJson }}
# Stops `helm uninstall` while pods depend on this release. `--no-hooks` skips it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-uninstall-check" ($name | trunc 47 | trimSuffix "-") }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels: {{- include "pilotfish.podLabels" $pod | nindent 8 }}
      {{- with $pod.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "pilotfish.accountName" (list . "injector") }}
      automountServiceAccountToken: true
      {{- include "pilotfish.imagePullSecrets" . | nindent 6 }}
      securityContext: {{- toYaml $pod.podSecurityContext | nindent 8 }}
      {{- include "pilotfish.scheduling" $pod | nindent 6 }}
      containers:
        - name: dependents
          image: {{ include "pilotfish.image" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [pilotfish, dependents]
          args:
            - --injector={{ $name }}-injector.{{ .Release.Namespace }}.svc
            - >-
              --advice=Nothing has been removed. Run `helm rollback {{ .Release.Name }} {{ .Release.Revision }} --namespace {{ .Release.Namespace }}`
              to make the release upgradable again, and remove the agents first. `helm uninstall --no-hooks` skips this check.
          resources:
            requests: { cpu: 10m, memory: 64Mi }
            limits: { cpu: "1", memory: 256Mi }
          securityContext: {{- toYaml $pod.containerSecurityContext | nindent 12 }}
          {{- with $pod.extraEnv }}
          env: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with $pod.extraVolumeMounts }}
          volumeMounts: {{- toYaml . | nindent 12 }}
          {{- end }}
      {{- with $pod.extraVolumes }}
      volumes: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
