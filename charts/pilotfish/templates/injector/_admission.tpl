{{- /* The namespaces that are never injected, as JSON. */}}
{{- define "pilotfish.excludedNamespaces" -}}
{{ append (.Values.injector.excludedNamespaces | default list) .Release.Namespace | toJson }}
{{- end }}

{{- /* CEL for an annotation's value. Called with its name and a list of CEL maps, of which the first that has it wins. */}}
{{- define "pilotfish.annotationValue" -}}
{{- $name := printf "'pilotfish.io/%s'" (first .) -}}
({{ range last . }}{{ $name }} in {{ . }} ? {{ . }}[{{ $name }}] : {{ end }}'').trim()
{{- end }}

{{- /* These two make up `asks_for_protection` in agent/fleet/injector/policy.py. Each is called with such a list of maps. */}}
{{- define "pilotfish.restrictsCallers" -}}
!({{ include "pilotfish.annotationValue" (list "mtls" .) }} in ['', 'disabled', 'permissive']) || {{ include "pilotfish.annotationValue" (list "allow-callers" .) }} != ''
{{- end }}

{{- define "pilotfish.configuresAgent" -}}
{{ include "pilotfish.annotationValue" (list "config" .) }} != '' || !({{ include "pilotfish.annotationValue" (list "inbound-port" .) }} in ['', '0'])
{{- end }}
