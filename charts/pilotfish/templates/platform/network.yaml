{{- if (.Values.platform).enabled }}
{{- $rooms := .Values.platform.rooms | default dict }}
{{- $name := include "pilotfish.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-data
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "pilotfish.labels" . | nindent 4 }}
    app.kubernetes.io/component: data
spec:
  clusterIP: None
  selector: {{- include "pilotfish.selector" (list . "data") | nindent 4 }}
  ports:
    - { name: health, port: 15021, targetPort: health }
{{- if $rooms.secret }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-rooms
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  selector: {{- include "pilotfish.selector" (list . "data") | nindent 4 }}
  ports:
    - { name: http, port: 80, targetPort: rooms }
{{- end }}
{{- if (.Values.database).shared }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-sql
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  # A cancel request must reach the router that has the session.
  sessionAffinity: ClientIP
  selector: {{- include "pilotfish.selector" (list . "data") | nindent 4 }}
  ports:
    - { name: sql, port: 5432, targetPort: sql, appProtocol: postgresql }
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-data
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pilotfish.selector" (list . "data") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 15021, protocol: TCP }]
    {{- $ports := include "pilotfish.ports" (list . "gossip" "consensus" "documents") | fromJsonArray }}
    {{- range include "pilotfish.dataMtlsPorts" . | fromJsonArray }}{{ $ports = append $ports (dict "port" . "protocol" "TCP") }}{{ end }}
    - from: {{ include "pilotfish.agentPods" . }}
      ports: {{ toJson $ports }}
    {{- if and $rooms.secret $rooms.plaintextFrom }}
    - from: {{ toJson $rooms.plaintextFrom }}
      ports: [{ port: 15031, protocol: TCP }]
    {{- end }}
    {{- if include "pilotfish.wan" . }}
    # Other regions' addresses are unknown here. The fleet keyring authenticates their traffic.
    - ports: {{ include "pilotfish.ports" (list . "documents") }}
    {{- end }}
{{- end }}
{{- end }}
