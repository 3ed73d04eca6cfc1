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
---
# Gossip seeds that work while the coordinators are down. A data pod becomes ready only after another member has found it.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-data-peers
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "pilotfish.selector" (list . "data") | nindent 4 }}
  ports:
    - { name: gossip, port: {{ include "pilotfish.port" (list . "gossip") }}, targetPort: gossip }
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
    {{- if (.Values.cells).name }}
    - ports: {{ include "pilotfish.ports" (list . "cells") }}
    {{- end }}
    {{- if include "pilotfish.wan" . }}
    # Other regions' addresses are unknown here. The fleet keyring authenticates their traffic.
    - ports: {{ include "pilotfish.ports" (list . "documents") }}
    {{- end }}
{{- end }}
{{- end }}
