{{- if .Values.injector.enabled }}
{{- $name := printf "%s-injector" (include "pilotfish.name" .) }}
{{- $account := include "pilotfish.accountName" (list . "injector") }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [limitranges], verbs: [list, watch] }
  # A Namespace's annotations are its pods' defaults.
  - { apiGroups: [""], resources: [namespaces], verbs: [get, list, watch] }
  {{- if include "pilotfish.mtls" . }}
  - { apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create] }
  {{- end }}
  {{- if (.Values.platform).enabled }}
  # To copy the sidecars' Secret into the namespaces that the values name.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ include "pilotfish.name" . }}-sidecar], verbs: [update] }
  {{- end }}
  {{- if eq .Values.certificates.from "job" }}
  # To restore the caBundle after the object is replaced.
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [{{ $name }}]
    verbs: [get, list, watch, patch]
  {{- end }}
  {{- if include "pilotfish.discovery" . }}
  - { apiGroups: [""], resources: [services, pods, nodes], verbs: [list, watch] }
  # To report pods that have no agent or need a restart.
  - { apiGroups: [""], resources: [events], verbs: [create, patch] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  - { apiGroups: [gateway.networking.k8s.io], resources: [httproutes, grpcroutes], verbs: [list, watch] }
  - { apiGroups: [gateway.networking.k8s.io], resources: [httproutes/status, grpcroutes/status], verbs: [patch] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ .Release.Namespace }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}], verbs: [list, watch] }
  {{- if include "pilotfish.discovery" . }}
  # One ConfigMap for each namespace holds its Services' last valid annotations, and the callers of its former pods.
  - { apiGroups: [""], resources: [configmaps], verbs: [get, list, watch, create, patch] }
  {{- end }}
  {{- if include "pilotfish.mtls" . }}
  # The issuer owns the CA's Secret, so that no Helm operation can replace it. RBAC cannot limit `create` to one name.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ include "pilotfish.name" . }}-identity-ca], verbs: [get, update] }
  {{- with .Values.mtls.caSecret }}
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ quote . }}], verbs: [get] }
  {{- end }}
  {{- end }}
  {{- if (.Values.platform).enabled }}
  {{- range include "pilotfish.sidecarFiles" . | fromYaml }}
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ base .secret | quote }}], verbs: [list, watch] }
  {{- end }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ .Release.Namespace }} }
{{- end }}
