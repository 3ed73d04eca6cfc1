{{- if .Values.injector.enabled }}
{{- $name := printf "%s-injector" (include "pilotfish.name" .) }}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ $name }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
  {{- if eq .Values.certificates.from "cert-manager" }}
  annotations:
    cert-manager.io/inject-ca-from: {{ printf "%s/%s" .Release.Namespace $name }}
  {{- end }}
webhooks:
  {{- range $kind := list "namespaces" "pods" }}
  - name: {{ $kind }}.pilotfish.io
    admissionReviewVersions: [v1]
    sideEffects: None
    # Run again if a later webhook changes the pod, so that containers it adds are also configured for the agent.
    reinvocationPolicy: IfNeeded
    failurePolicy: {{ eq (include "pilotfish.mtls" $) "strict" | ternary "Fail" $.Values.injector.failurePolicy }}
    timeoutSeconds: {{ $.Values.injector.timeoutSeconds }}
    clientConfig:
      service: { name: {{ $name }}, namespace: {{ $.Release.Namespace }}, path: /inject, port: 443 }
      {{- with $.Values.certificates.caBundle }}
      caBundle: {{ . }}
      {{- end }}
    rules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced }
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: NotIn, values: {{ toJson (append ($.Values.injector.excludedNamespaces | default list) $.Release.Namespace) }} }
        {{- if eq $kind "namespaces" }}
        - { key: pilotfish.io/inject, operator: In, values: [enabled, "true"] }
        {{- else }}
        - { key: pilotfish.io/inject, operator: NotIn, values: [enabled, "true", disabled, "false"] }
        {{- end }}
    objectSelector:
      matchExpressions:
        {{- if eq $kind "namespaces" }}
        - { key: pilotfish.io/inject, operator: NotIn, values: ["false", disabled] }
        {{- else }}
        - { key: pilotfish.io/inject, operator: In, values: ["true", enabled] }
        {{- end }}
  {{- end }}
{{- end }}
