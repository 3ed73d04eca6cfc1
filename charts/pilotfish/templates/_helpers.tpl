{{- define "pilotfish.name" -}}
{{- /* A parent chart's alias replaces the chart's name, and may have capitals. */}}
{{- $name := .Values.nameOverride | default (lower .Chart.Name) -}}
{{- $full := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) -}}
{{- .Values.fullnameOverride | default $full | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{- /* Makes a version a valid label value. Flux appends `+DIGEST` to the chart's. */}}
{{- define "pilotfish.labelValue" -}}
{{- replace "+" "_" . | trunc 63 | trimAll "-_." -}}
{{- end }}

{{- define "pilotfish.labels" -}}
{{- $own := dict
  "app.kubernetes.io/name" .Chart.Name
  "app.kubernetes.io/instance" .Release.Name
  "app.kubernetes.io/version" (include "pilotfish.labelValue" .Chart.AppVersion)
  "app.kubernetes.io/managed-by" .Release.Service
  "helm.sh/chart" (include "pilotfish.labelValue" (print .Chart.Name "-" .Chart.Version))
}}
{{- merge dict (.Values.commonLabels | default dict) $own | toYaml }}
{{- end }}

{{- /* Selector labels, which are immutable. Called with (list . "component"). */}}
{{- define "pilotfish.selector" -}}
{{- $root := index . 0 -}}
app.kubernetes.io/name: {{ $root.Chart.Name }}
app.kubernetes.io/instance: {{ $root.Release.Name }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{- define "pilotfish.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{- /* Unlike toString, toJson writes a large number without an exponent. */ -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | toJson | trimAll `"` }}
{{- end -}}
{{- end }}

{{- define "pilotfish.openshift" -}}
{{- if or .Values.openshift (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}true{{ end -}}
{{- end }}

{{- define "pilotfish.keysSecret" -}}
{{- .Values.fleet.existingSecret | default (printf "%s-keys" (include "pilotfish.name" .)) -}}
{{- end }}

{{- define "pilotfish.certificateSecret" -}}
{{- .Values.certificates.existingSecret | default (printf "%s-injector-tls" (include "pilotfish.name" .)) -}}
{{- end }}

{{- /* Gossip discovery and authentication settings shared by agents and coordinators. */}}
{{- define "pilotfish.cluster" -}}
name: {{ .Values.fleet.name }}
bind: {{ include "pilotfish.bind" (list . "gossip") | quote }}
discovery:
  dns:
    - {{ include "pilotfish.name" . }}-coordinator-peers.{{ .Release.Namespace }}.svc
    {{- if (.Values.platform).enabled }}
    - {{ include "pilotfish.name" . }}-data-peers.{{ .Release.Namespace }}.svc
    {{- end }}
keyring_file: {{ .keyring }}
{{- end }}

{{- define "pilotfish.imagePullSecrets" -}}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- /* Non-empty if the injector serves discovery. After `--reuse-values` from a chart without the value, only mTLS turns it on. */}}
{{- define "pilotfish.discovery" -}}
{{- if (.Values.discovery | default (dict "enabled" (include "pilotfish.mtls" .))).enabled }}true{{ end -}}
{{- end }}

{{- /* Empty unless the coordinator serves external metrics. */}}
{{- define "pilotfish.metricsSecret" -}}
{{- with .Values.coordinator.scaling.externalMetrics -}}
{{- if .secretName }}{{ .secretName }}{{ else if .enabled }}{{ include "pilotfish.name" $ }}-metrics-tls{{ end -}}
{{- end -}}
{{- end }}

{{- /* Filters a list of namespaces to those that accept new objects, as JSON. Without a cluster (`helm template`) it keeps all. */}}
{{- define "pilotfish.liveNamespaces" -}}
{{- $root := index . 0 -}}
{{- $live := list -}}
{{- range index . 1 | default list | uniq -}}
{{- $active := eq (dig "status" "phase" "" (lookup "v1" "Namespace" "" .)) "Active" -}}
{{- if or $active (eq . $root.Release.Namespace) (not (lookup "v1" "Namespace" "" "kube-system")) -}}
{{- $live = append $live . -}}
{{- end -}}
{{- end -}}
{{- toJson $live -}}
{{- end }}

{{- /* The namespaces that get the fleet's keys, as JSON. */}}
{{- define "pilotfish.fleetNamespaces" -}}
{{- prepend (include "pilotfish.liveNamespaces" (list . .Values.fleet.namespaces) | fromJsonArray) .Release.Namespace | uniq | toJson -}}
{{- end }}

{{- /* The mTLS mode, or nothing if it is disabled. The values may have no `mtls`. */}}
{{- define "pilotfish.mtls" -}}
{{- $mode := (.Values.mtls | default dict).mode | default "disabled" }}
{{- if ne $mode "disabled" }}{{ $mode }}{{ end }}
{{- end }}

{{- /* NetworkPolicy ports, as JSON. Called with the root and the names of entries in files/ports.yaml. */}}
{{- define "pilotfish.ports" -}}
{{- $declared := (first .).Files.Get "files/ports.yaml" | fromYaml -}}
{{- $ports := list -}}
{{- range rest . }}{{ $ports = concat $ports (required (print "no feature declares the port " .) (get $declared .)) }}{{ end -}}
{{- toJson $ports -}}
{{- end }}

{{- /* The `host:port` on which a pod binds a declared port. Called with (list . "name"). */}}
{{- define "pilotfish.bind" -}}
{{ ternary "[::]" "0.0.0.0" (eq (first (first .).Values.ipFamilies) "ipv6") }}:{{ include "pilotfish.port" . }}
{{- end }}

{{- define "pilotfish.port" -}}
{{ (include "pilotfish.ports" . | fromJsonArray | first).port | int }}
{{- end }}

{{- /* NetworkPolicy peers for every pod that runs an agent, as JSON. */}}
{{- define "pilotfish.agentPods" -}}
{{- $injected := dict "namespaceSelector" dict "podSelector" (dict "matchLabels" (dict "pilotfish.io/injected" "true")) -}}
{{- $own := omit (include "pilotfish.selector" (list . "") | fromYaml) "app.kubernetes.io/component" -}}
{{- $components := dict "key" "app.kubernetes.io/component" "operator" "In" "values" (list "coordinator" "data" "gateway") -}}
{{- list $injected (dict "podSelector" (dict "matchLabels" $own "matchExpressions" (list $components))) | toJson -}}
{{- end }}

{{- /* Non-empty if the coordinators gossip with other regions through the gateways' Service. */}}
{{- define "pilotfish.linked" -}}
{{- if and (.Values.platform).enabled (.Values.gateway).enabled }}true{{ end -}}
{{- end }}

{{- /* The sorted names of this region and those that it is linked to, as JSON. */}}
{{- define "pilotfish.regions" -}}
{{- append (keys ((.Values.gateway).gateways | default dict)) .Values.region | uniq | sortAlpha | toJson -}}
{{- end }}

{{- /* Why a platform with a gateway gets no global group from the chart. Empty if it gets one. */}}
{{- define "pilotfish.whyNotGlobal" -}}
{{- $own := dig "consensus" dict (.Values.coordinator.config | default dict) | default dict -}}
{{- $regions := include "pilotfish.regions" . | fromJsonArray -}}
{{- /* A global group rules out Byzantine mode and changes what `strong` documents depend on, so `auto` in coordinator.config,
which releases had without a global group, must opt in. */ -}}
{{- $chartMode := (.Values.consensus).mode | default "" -}}
{{- $mode := $own.mode | default $chartMode -}}
{{- if eq (toString .Values.platform.globalConsensus) "false" -}}
platform.globalConsensus is false
{{- else if and (hasKey $own "hierarchy") (not ($own.hierarchy).adopt_groups) -}}
coordinator.config has a consensus.hierarchy of its own, without adopt_groups
{{- else if eq $mode "byzantine" -}}
the coordinators use Byzantine consensus
{{- else if and (eq $mode "auto") (ne $chartMode "auto") (not ($own.hierarchy).adopt_groups) -}}
the coordinators may use Byzantine consensus; to give that up, set the chart's own consensus.mode to auto
{{- else if gt (len $regions) 7 -}}
a global group starts with at most 7 regions
{{- else if not (regexMatch "^[a-z0-9-]{1,28}( [a-z0-9-]{1,28})*$" (join " " $regions)) -}}
region names must have at most 28 lower-case letters, digits and hyphens
{{- end -}}
{{- end }}

{{- /* Non-empty if the coordinators can form a global group. Agents are prepared before the first link, so they need no restart. */}}
{{- define "pilotfish.global" -}}
{{- if include "pilotfish.linked" . }}{{ if not (include "pilotfish.whyNotGlobal" .) }}true{{ end }}{{ end -}}
{{- end }}

{{- /* The `consensus` section of the coordinators' clients, as JSON. Called with the root and the user's configuration of that agent. */}}
{{- define "pilotfish.consensusClient" -}}
{{- $root := first . -}}
{{- $own := (last . | default dict).consensus | default dict -}}
{{- $group := (($root.Values.coordinator.config).consensus).group | default "main" -}}
{{- $section := dict "role" "client" "bind" (include "pilotfish.bind" (list $root "consensus")) -}}
{{- $isClient := and (eq ($own.role | default "client") "client") (eq ($own.group | default "main") $group) -}}
{{- if and (include "pilotfish.global" $root) $isClient -}}
{{- $_ := set $section "hierarchy" (dict "adopt_groups" true) -}}
{{- end -}}
{{- toJson $section -}}
{{- end }}

{{- define "pilotfish.wan" -}}
{{- if or (include "pilotfish.linked" .) (dig "cluster" "wan" false (.Values.coordinator.config | default dict)) }}true{{ end -}}
{{- end }}

{{- /* Startup and liveness probes that leave time for a busy node, as after a power cut. Called with the `httpGet` action. */}}
{{- define "pilotfish.healthProbes" -}}
startupProbe:
  httpGet: {{ . }}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 150
livenessProbe:
  httpGet: {{ . }}
  timeoutSeconds: 5
  failureThreshold: 6
{{- end }}

{{- /* The slim image, unless a digest pins the full one, or the chart gives sidecars a job that needs an extra. */}}
{{- define "pilotfish.sidecarImage" -}}
{{- $agent := .Values.injector.agentConfig | default dict -}}
{{- $routesSql := or $agent.database (and (.Values.database).config (not (.Values.database).shared)) -}}
{{- $auditUrl := ((.Values.access).audit).url | default (($agent.access).audit).url | default "http" -}}
{{- $needsExtras := or $routesSql (not (hasPrefix "http" $auditUrl)) ($agent.documents).data ($agent.documents).postgres ($agent.chat).qdrant -}}
{{- .Values.image.sidecar | default (print (include "pilotfish.image" .) (empty (or .Values.image.digest $needsExtras) | ternary "-slim" "")) -}}
{{- end }}
