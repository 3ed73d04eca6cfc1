{{- /* Jobs that keep a certificate for `.service` in `.secret`, and its CA in the object `.caller`. */}}
{{- define "pilotfish.certificateJobs" }}
{{ include "pilotfish.serviceAccount" (list . .job dict) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .job }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ .secret }}], verbs: [get, update] }
  # RBAC cannot restrict `create` by name.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .job }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .job }} }
subjects:
  - { kind: ServiceAccount, name: {{ .job }}, namespace: {{ .Release.Namespace }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .job }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
rules:
  - apiGroups: [{{ .caller.group }}]
    resources: [{{ .caller.resource }}]
    resourceNames: [{{ .caller.name }}]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .job }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ .job }} }
subjects:
  - { kind: ServiceAccount, name: {{ .job }}, namespace: {{ .Release.Namespace }} }
---
{{- $pod := include "pilotfish.certificatePod" . }}
# A Job can be neither changed nor replaced (`--force`), so each template and each revision gets a new one.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .job }}-{{ print $pod .Release.Revision | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  backoffLimit: 10
  template: {{- $pod | nindent 4 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .job }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.certificates.schedule | quote }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 3
      template: {{- $pod | nindent 8 }}
{{- if .afterUpgrade }}
---
# A forced upgrade or rollback empties the caBundle, possibly after the Job above has run.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .job }}-restore
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  template: {{- $pod | nindent 4 }}
{{- end }}
{{- end }}

{{- define "pilotfish.certificatePod" -}}
{{- $pod := include "pilotfish.podValues" (list . "certificate" .Values .owner) | fromJson -}}
metadata:
  labels:
    {{- include "pilotfish.podLabels" $pod | nindent 4 }}
  {{- with $pod.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  restartPolicy: OnFailure
  serviceAccountName: {{ .job }}
  automountServiceAccountToken: true
  {{- include "pilotfish.imagePullSecrets" . | nindent 2 }}
  securityContext: {{- toYaml $pod.podSecurityContext | nindent 4 }}
  {{- include "pilotfish.scheduling" $pod | nindent 2 }}
  containers:
    - name: certificate
      image: {{ include "pilotfish.image" . | quote }}
      {{- with .Values.image.pullPolicy }}
      imagePullPolicy: {{ . }}
      {{- end }}
      command: [pilotfish, certificate]
      args:
        - --namespace={{ .Release.Namespace }}
        - --secret={{ .secret }}
        - --{{ .caller.flag }}={{ .caller.name }}
        - --service={{ .service }}
      resources:
        requests: { cpu: 10m, memory: 64Mi }
        limits: { cpu: "1", memory: 128Mi }
      securityContext: {{- toYaml $pod.containerSecurityContext | nindent 8 }}
      {{- with $pod.extraEnv }}
      env: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $pod.extraVolumeMounts }}
      volumeMounts: {{- toYaml . | nindent 8 }}
      {{- end }}
  {{- with $pod.extraVolumes }}
  volumes: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
