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
  {{- $restricted := or (eq (include "pilotfish.mtls" .) "strict") (eq ($defaults.mtls | default "") "strict") $defaults.allow_callers }}
  {{- $policy := empty $restricted | ternary .Values.injector.failurePolicy "Fail" }}
  {{- $prefixes := list "" }}
  {{- /* Pods whose annotations restrict their callers get webhooks that fail closed. Kubernetes 1.27 has no matchConditions. */}}
  {{- if and (ne $policy "Fail") (semverCompare ">=1.28.0-0" (.Values.kubernetesVersion | default .Capabilities.KubeVersion.Version)) }}
  {{- $prefixes = list "" "strict-" }}
  {{- end }}
  {{- range $prefix := $prefixes }}
  {{- range $kind := list "namespaces" "pods" }}
  - name: {{ $prefix }}{{ $kind }}.pilotfish.io
    admissionReviewVersions: [v1]
    sideEffects: None
    # Run again if a later webhook changes the pod, so that containers it adds are also configured for the agent.
    reinvocationPolicy: IfNeeded
    failurePolicy: {{ empty $prefix | ternary $policy "Fail" }}
    {{- if $prefix }}
    matchConditions:
      - name: restricts-callers
        expression: >-
          has(object.metadata.annotations) && object.metadata.annotations.exists(name,
            name == 'pilotfish.io/mtls' && !(object.metadata.annotations[name] in ['disabled', 'permissive']) ||
            name == 'pilotfish.io/allow-callers' && object.metadata.annotations[name] != '')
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
{{- end }}
