{{- if (.Values.backup).enabled }}
{{- $name := include "pilotfish.name" . }}
{{- $b := .Values.backup }}
{{- $c := .Values.coordinator }}
{{- if or (not $c.enabled) (eq $c.store.kind "memory") }}
{{- fail "backup.enabled needs coordinator.enabled, with coordinator.store.kind group or etcd" }}
{{- end }}
{{- if and (not $b.tokenSecret) (ne $c.anonymous "admin") }}
{{- fail "backup.tokenSecret: expected a Secret with an admin token" }}
{{- end }}
{{- $scheme := or $c.tls.secretName (dig "coordinator" "tls" false ($c.config | default dict)) | empty | ternary "http" "https" }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name | trunc 45 | trimSuffix "-" }}-backup
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  schedule: {{ $b.schedule | default "7 * * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3000
      template:
        metadata:
          labels:
            {{- include "pilotfish.selector" (list . "backup") | nindent 12 }}
            pilotfish.io/inject: "false"
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          {{- include "pilotfish.imagePullSecrets" . | nindent 10 }}
          securityContext: {{- include "pilotfish.podSecurity" . | nindent 12 }}
          {{- include "pilotfish.scheduling" (omit $c "affinity") | nindent 10 }}
          containers:
            - name: backup
              image: {{ include "pilotfish.image" . | quote }}
              {{- with .Values.image.pullPolicy }}
              imagePullPolicy: {{ . }}
              {{- end }}
              command:
                - pilotfish
                - backup
                - save
                - /backups
                - --keep={{ $b.keep | default 48 | int }}
                - --coordinator={{ $scheme }}://{{ $name }}-coordinator.{{ .Release.Namespace }}.svc:15040
                {{- if $b.caSecret }}
                - --authorities=/etc/pilotfish/ca/ca.crt
                {{- end }}
              {{- with $b.tokenSecret }}
              env:
                - name: PILOTFISH_TOKEN
                  valueFrom: { secretKeyRef: { name: {{ . | quote }}, key: token } }
              {{- end }}
              resources: {{- toYaml ($b.resources | default dict) | nindent 16 }}
              securityContext: {{- include "pilotfish.containerSecurity" . | nindent 16 }}
              volumeMounts:
                - { name: backups, mountPath: /backups }
                {{- if $b.caSecret }}
                - { name: ca, mountPath: /etc/pilotfish/ca, readOnly: true }
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: {{ required "backup.existingClaim: expected a PersistentVolumeClaim" $b.existingClaim | quote }} }
            {{- with $b.caSecret }}
            - name: ca
              secret: { secretName: {{ . | quote }}, items: [{ key: ca.crt, path: ca.crt }] }
            {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-backup
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pilotfish.selector" (list . "coordinator") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "pilotfish.selector" (list . "backup") | nindent 14 }}
      ports: [{ port: 15040, protocol: TCP }]
{{- end }}
{{- end }}
