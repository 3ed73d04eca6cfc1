{{- $metrics := .Values.coordinator.scaling.externalMetrics }}
{{- if and .Values.coordinator.enabled $metrics.enabled (not $metrics.secretName) }}
{{- $job := printf "%s-metrics-tls" (include "pilotfish.name" .) }}
{{- include "pilotfish.certificateJobs" (merge (dict
  "job" $job
  "secret" (include "pilotfish.metricsSecret" .)
  "service" (printf "%s-coordinator" (include "pilotfish.name" .))
  "owner" .Values.coordinator
  "caller" (dict "flag" "api-service" "group" "apiregistration.k8s.io" "resource" "apiservices" "name" "v1beta1.external.metrics.k8s.io")
  "afterUpgrade" true) .) }}
---
# To read the CA of the API server's client certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $job }}-authentication
  namespace: kube-system
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader }
subjects:
  - { kind: ServiceAccount, name: {{ $job }}, namespace: {{ .Release.Namespace }} }
{{- end }}
