{{- if and .Values.coordinator.enabled (not .Values.fleet.existingSecret) }}
{{- $name := include "pilotfish.keysSecret" . }}
{{- $keyring := .Values.fleet.keyring }}
{{- if not $keyring }}
{{- /* Generated once and looked up on upgrade. Set fleet.keyring when rendering without a cluster, where lookup finds nothing. */}}
{{- $there := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if $there }}
{{- $keyring = index $there.data "keyring.json" | b64dec | fromJsonArray }}
{{- else }}
{{- $keyring = list (randBytes 32) }}
{{- end }}
{{- end }}
{{- range include "pilotfish.fleetNamespaces" . | fromJsonArray }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ . }}
  labels: {{- include "pilotfish.labels" $ | nindent 4 }}
stringData:
  keyring.json: {{ toJson $keyring | quote }}
{{- end }}
{{- end }}
