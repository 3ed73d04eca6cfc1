{{- if .Values.injector.enabled }}
{{- $name := printf "%s-injector" (include "pilotfish.name" .) }}
{{- $job := printf "%s-certificate" (include "pilotfish.name" .) }}
{{- if eq .Values.certificates.from "cert-manager" }}
{{- if not .Values.certificates.issuerRef.name }}
# A long-lived CA lets the API server trust both the old and the new certificate during renewal.
{{- $authority := printf "%s-authority" $name }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $authority }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $authority }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  secretName: {{ $authority }}
  isCA: true
  commonName: {{ $authority }}
  duration: 87600h
  # The renewed CA must still verify the certificate in use. Since 1.18, cert-manager replaces the key by default.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { kind: Issuer, name: {{ $authority }} }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  ca: { secretName: {{ $authority }} }
---
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  secretName: {{ include "pilotfish.certificateSecret" . }}
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [server auth]
  dnsNames:
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.cluster.local
  issuerRef:
    {{- if .Values.certificates.issuerRef.name }}
    {{- toYaml .Values.certificates.issuerRef | nindent 4 }}
    {{- else }}
    { kind: Issuer, name: {{ $name }} }
    {{- end }}
{{- else if eq .Values.certificates.from "job" }}
{{- include "pilotfish.certificateJobs" (merge (dict
  "job" $job
  "secret" (include "pilotfish.certificateSecret" .)
  "service" $name
  "owner" .Values.injector
  "caller" (dict "flag" "webhook" "group" "admissionregistration.k8s.io" "resource" "mutatingwebhookconfigurations" "name" $name)) .) }}
{{- end }}
{{- end }}
