{{- if (.Values.backup).restoreFile }}
{{- $name := include "pilotfish.name" . }}
{{- $b := .Values.backup }}
{{- $c := .Values.coordinator }}
{{- if or (not $c.enabled) (and (eq $c.store.kind "group") (not $c.persistence.enabled)) }}
{{- fail "backup.restoreFile needs coordinator.enabled, with coordinator.persistence or etcd" }}
{{- end }}
{{- /* The files that the coordinator's configuration names, by directory. */}}
{{- $secrets := dict "keys" (include "pilotfish.keysSecret" .) "secret" $c.secretName "tls" $c.tls.secretName "metrics-tls" (include "pilotfish.metricsSecret" .) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "pilotfish.selector" (list . "restore") | nindent 8 }}
        pilotfish.io/inject: "false"
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "pilotfish.imagePullSecrets" . | nindent 6 }}
      securityContext: {{- include "pilotfish.podSecurity" . | nindent 8 }}
      {{- include "pilotfish.scheduling" $c | nindent 6 }}
      containers:
        - name: restore
          image: {{ include "pilotfish.image" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [pilotfish, backup, restore, {{ print "/backups/" $b.restoreFile | quote }}, --force, --config, /etc/pilotfish/config/coordinator.yaml]
          env:
            - { name: POD_NAME, value: {{ $name }}-coordinator-0 }
            - { name: PILOTFISH_AGENT_ID, value: $(POD_NAME) }
            - { name: PILOTFISH_COORDINATOR_ADVERTISE, value: $(POD_NAME).{{ $name }}-coordinator-peers.{{ .Release.Namespace }}.svc:15040 }
          resources: {{- toYaml $c.resources | nindent 12 }}
          securityContext: {{- include "pilotfish.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - { name: backups, mountPath: /backups, readOnly: true }
            - { name: config, mountPath: /etc/pilotfish/config, readOnly: true }
            - { name: scratch, mountPath: /tmp }
            {{- if $c.persistence.enabled }}
            - { name: data, mountPath: /var/lib/pilotfish }
            {{- end }}
            {{- range $directory, $secret := $secrets }}
            {{- if $secret }}
            - { name: {{ $directory }}, mountPath: /etc/pilotfish/{{ $directory }}, readOnly: true }
            {{- end }}
            {{- end }}
      volumes:
        - name: backups
          persistentVolumeClaim: { claimName: {{ required "backup.existingClaim: expected a PersistentVolumeClaim" $b.existingClaim | quote }} }
        - name: config
          configMap: { name: {{ $name }}-coordinator }
        - name: scratch
          emptyDir: {}
        {{- if $c.persistence.enabled }}
        - name: data
          persistentVolumeClaim: { claimName: data-{{ $name }}-coordinator-0 }
        {{- end }}
        {{- range $directory, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $directory }}
          secret: { secretName: {{ $secret | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- end }}
{{- end }}
