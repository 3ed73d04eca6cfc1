{{- if .Values.injector.enabled }}
{{- $defaults := deepCopy (.Values.injector.defaults | default dict) }}
{{- /* Helm drops the default when a key is set to null. */}}
{{- $agent := deepCopy (.Values.injector.agentConfig | default (dict "egress" (dict "unmatched" "pass"))) }}
{{- with include "pilotfish.mtls" . }}
{{- $defaults = merge $defaults (dict "mtls" .) }}
{{- end }}
{{- if (.Values.nodePlugin).enabled }}
{{- $defaults = merge $defaults (dict "redirect" "node") }}
{{- end }}
{{- with and (not (.Values.database).shared) (.Values.database).config }}{{ $agent = merge $agent (dict "database" (deepCopy .)) }}{{ end }}
{{- with .Values.access }}{{ $agent = merge $agent (dict "access" (include "pilotfish.access" $ | fromJson)) }}{{ end }}
{{- $alone := "" }}
{{- if .Values.coordinator.enabled }}
{{- if or (.Values.platform).enabled (not .Values.fleet.existingSecret) }}
{{- /* Outside the fleet, agents go without everything that needs other members. */}}
{{- $standalone := deepCopy $agent }}
{{- if not (pick ($agent.cluster | default dict) "keys" "keyring_file" "plaintext") }}
{{- $standalone = omit $standalone "announce" "cluster" "consensus" }}
{{- if not ($agent.control).coordinators }}{{ $_ := unset $standalone "control" }}{{ end }}
{{- with $agent.documents }}{{ $_ := set $standalone "documents" (omit . "bind" "advertise") }}{{ end }}
{{- if not (or ($agent.documents).data ($agent.documents).postgres) }}{{ $standalone = omit $standalone "documents" "chat" "rooms" "completions" }}{{ end }}
{{- range $name, $service := $standalone.services }}
{{- if $service.discovered }}
{{- $_ := unset $service "discovered" }}
{{- if not $service.endpoints }}{{ $_ := unset $standalone.services $name }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- $alone = toYaml $standalone }}
{{- end }}
{{- $_ := set $defaults "secret" (include "pilotfish.keysSecret" .) }}
{{- if (.Values.platform).enabled }}
{{- $_ := set $defaults "secret" (printf "%s-sidecar" (include "pilotfish.name" .)) }}
{{- $agent = mergeOverwrite (include "pilotfish.sidecarConfig" . | fromYaml) $agent }}
{{- end }}
{{- $cluster := include "pilotfish.cluster" (merge (dict "keyring" "/etc/pilotfish-secret/keyring.json") .) | fromYaml }}
{{- $agent = mergeOverwrite (dict "cluster" $cluster "control" (dict "directory" "/var/lib/pilotfish/control")) $agent }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "pilotfish.name" . }}-injector
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
data:
  injector.yaml: |
    injector:
      listen: {{ ternary "[::]:15443" "0.0.0.0:15443" (eq (first .Values.ipFamilies) "ipv6") | quote }}
      certificate: /etc/pilotfish/tls/tls.crt
      key: /etc/pilotfish/tls/tls.key
      image: {{ include "pilotfish.sidecarImage" . | quote }}
      allowed_images: {{ append (.Values.injector.allowedImages | default list) (include "pilotfish.image" .) | toJson }}
      image_pull_policy: {{ .Values.image.pullPolicy | quote }}
      kubernetes: {{ .Values.kubernetesVersion | default .Capabilities.KubeVersion.Version | quote }}
      ip_families: {{ toJson .Values.ipFamilies }}
      region: {{ .Values.region | quote }}
      agent_config: agent.yaml
      {{- if $alone }}
      {{- if (.Values.platform).enabled }}
      secret_namespaces: {{ include "pilotfish.namedNamespaces" . }}
      {{- else }}
      secret_namespaces: {{ include "pilotfish.fleetNamespaces" . }}
      {{- end }}
      alone_config: alone.yaml
      {{- end }}
      {{- if (.Values.platform).enabled }}
      secret_files: {{- include "pilotfish.sidecarFiles" . | nindent 8 }}
      {{- end }}
      api:
        {{- if include "pilotfish.openshift" . }}
        openshift: true
        {{- end }}
        config_map: {{ .Release.Namespace }}/{{ include "pilotfish.name" . }}-injector
        {{- if eq .Values.certificates.from "job" }}
        webhook: {{ include "pilotfish.name" . }}-injector
        {{- end }}
      {{- if include "pilotfish.discovery" . }}
      discovery:
        listen: {{ ternary "[::]:15445" "0.0.0.0:15445" (eq (first .Values.ipFamilies) "ipv6") | quote }}
        url: http://{{ include "pilotfish.name" . }}-injector.{{ .Release.Namespace }}.svc:15445
      {{- end }}
      {{- if include "pilotfish.mtls" . }}
      issuer:
        listen: {{ ternary "[::]:15444" "0.0.0.0:15444" (eq (first .Values.ipFamilies) "ipv6") | quote }}
        url: https://{{ include "pilotfish.name" . }}-injector.{{ .Release.Namespace }}.svc:15444
        secret: {{ .Release.Namespace }}/{{ include "pilotfish.name" . }}-identity-ca
        {{- with .Values.mtls.caSecret }}
        ca_secret: {{ $.Release.Namespace }}/{{ . }}
        {{- end }}
        trust_domain: {{ .Values.mtls.trustDomain | default "cluster.local" | quote }}
        certificate_lifetime: {{ .Values.mtls.certificateLifetime | default "24h" }}
        ca_generation: {{ .Values.mtls.caGeneration | default 0 | int }}
      {{- end }}
      {{- if (.Values.database).shared }}
      sql_router: {{ include "pilotfish.name" . }}-sql.{{ .Release.Namespace }}.svc:5432
      {{- end }}
      on_problem: {{ .Values.injector.onProblem }}
      {{- with .Values.injector.enforce }}
      enforce: {{ toJson . }}
      {{- end }}
      defaults: {{- toYaml $defaults | nindent 8 }}
  agent.yaml: |
    {{- toYaml $agent | nindent 4 }}
{{- with $alone }}
  alone.yaml: |
    {{- . | nindent 4 }}
{{- end }}
{{- end }}
