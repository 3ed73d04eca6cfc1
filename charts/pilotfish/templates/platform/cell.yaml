{{- if (.Values.cells).name }}
{{- $cells := .Values.cells }}
{{- $p := .Values.platform | default dict }}
{{- if not (and $p.enabled .Values.region $cells.keysSecret) }}
{{- fail "cells.name: needs platform.enabled, region and cells.keysSecret" }}
{{- end }}
{{- range list "name" "directory" }}
{{- if not (hasKey ($cells.members | default dict) (get $cells .)) }}
{{- fail (printf "cells.%s: found %q, expected one of cells.members" . (get $cells .)) }}
{{- end }}
{{- end }}
{{- if and (not $p.postgresSecret) (gt (int ($p.replicas | default 3)) 1) }}
{{- fail "cells.name: needs platform.postgresSecret, or platform.replicas: 1, because a cell has one replica in its home region" }}
{{- end }}
# For the data pods of other cells, which authenticate with the cells' keys.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pilotfish.name" . }}-cell
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
  {{- with ($cells.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ ($cells.service).type | default "LoadBalancer" }}
  {{- with ($cells.service).loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "pilotfish.selector" (list . "data") | nindent 4 }}
  ports:
    - { name: cells, port: {{ include "pilotfish.port" (list . "cells") }}, targetPort: cells }
{{- end }}
