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
  {{- $defaults := .Values.injector.defaults | default dict }}
  {{- $strict := or (eq (include "pilotfish.mtls" .) "strict") (eq ($defaults.mtls | default "") "strict") }}
  {{- $protected := or $strict $defaults.allow_callers $defaults.config $defaults.inbound_port .Values.injector.enforce }}
  {{- $policy := empty $protected | ternary .Values.injector.failurePolicy "Fail" }}
  {{- $own := list "object.metadata.annotations" }}
  {{- $asks := printf "%s || %s" (include "pilotfish.restrictsCallers" $own) (include "pilotfish.configuresAgent" $own) }}
  {{- /* A pod opts in by its namespace's label, its own label or its annotations. */}}
  {{- range $kind := list "namespaces" "pods" "annotations" }}
  - name: {{ $kind }}.pilotfish.io
    admissionReviewVersions: [v1]
    sideEffects: None
    # Run again if a later webhook changes the pod, so that containers it adds are also configured for the agent.
    reinvocationPolicy: IfNeeded
    failurePolicy: {{ $policy }}
    {{- if eq $kind "annotations" }}
    matchConditions:
      - name: opts-in
        expression: >-
          has(object.metadata.annotations) && ({{ $asks }} ||
          !({{ include "pilotfish.annotationValue" (list "inject" $own) }}.lowerAscii() in ['', 'false', 'disabled', 'no', 'off']))
    {{- end }}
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
        - { key: kubernetes.io/metadata.name, operator: NotIn, values: {{ include "pilotfish.excludedNamespaces" $ }} }
        {{- if eq $kind "namespaces" }}
        - { key: pilotfish.io/inject, operator: In, values: [enabled, "true"] }
        {{- else }}
        - { key: pilotfish.io/inject, operator: NotIn, values: [enabled, "true", disabled, "false"] }
        {{- end }}
    objectSelector:
      matchExpressions:
        {{- if eq $kind "namespaces" }}
        - { key: pilotfish.io/inject, operator: NotIn, values: ["false", disabled] }
        {{- else if eq $kind "pods" }}
        - { key: pilotfish.io/inject, operator: In, values: ["true", enabled] }
        {{- else }}
        - { key: pilotfish.io/inject, operator: NotIn, values: ["true", enabled, "false", disabled] }
        {{- end }}
  {{- end }}
  # These refuse a mistake in annotations when it is made. An injector that is down blocks nothing.
  {{- range $kind := list "namespace" "service" }}
  - name: {{ $kind }}-annotations.pilotfish.io
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    matchConditions:
      - name: has-annotations
        expression: has(object.metadata.annotations) && object.metadata.annotations.exists(name, name.startsWith('pilotfish.io/'))
    timeoutSeconds: {{ $.Values.injector.timeoutSeconds }}
    clientConfig:
      service: { name: {{ $name }}, namespace: {{ $.Release.Namespace }}, path: /{{ $kind }}, port: 443 }
      {{- with $.Values.certificates.caBundle }}
      caBundle: {{ . }}
      {{- end }}
    rules:
      - { apiGroups: [""], apiVersions: [v1], resources: [{{ $kind }}s], operations: [CREATE, UPDATE] }
  {{- end }}
{{- end }}
