{{- /* What the chart's pods have in common. Most templates here take the result of "pilotfish.podValues". */}}

{{- /* One pod's values, as JSON. Called with the root, the component's name, and layers of values, the most specific last. */}}
{{- define "pilotfish.podValues" -}}
{{- $root := first . }}
{{- /* The Pod Security Standard "restricted". OpenShift assigns the IDs from the namespace's range. */}}
{{- $security := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (include "pilotfish.openshift" $root) }}
{{- $security = merge $security (dict "runAsUser" 15001 "runAsGroup" 15001 "fsGroup" 15001) }}
{{- end }}
{{- $pod := dict
  "selector" (include "pilotfish.selector" . | fromYaml)
  "podLabels" (deepCopy ($root.Values.commonLabels | default dict))
  "podAnnotations" dict
  "nodeSelector" dict
  "podSecurityContext" $security
  "containerSecurityContext" (dict
    "allowPrivilegeEscalation" false
    "readOnlyRootFilesystem" true
    "capabilities" (dict "drop" (list "ALL")))
}}
{{- range $layer := slice . 2 }}
  {{- range $key := list "podLabels" "podAnnotations" "nodeSelector" "podSecurityContext" "containerSecurityContext" }}
    {{- range $name, $value := index $layer $key }}{{ $_ := set (get $pod $key) $name $value }}{{ end }}
  {{- end }}
  {{- range $key := list "tolerations" "affinity" "priorityClassName" "topologySpreadConstraints" }}
    {{- with index $layer $key }}{{ $_ := set $pod $key . }}{{ end }}
  {{- end }}
  {{- range $key, $id := dict "extraEnv" "name" "extraVolumes" "name" "extraVolumeMounts" "mountPath" }}
    {{- range $entry := index $layer $key }}
      {{- $others := list }}
      {{- range index $pod $key }}
        {{- if ne (get . $id) (get $entry $id) }}{{ $others = append $others . }}{{ end }}
      {{- end }}
      {{- $_ := set $pod $key (append $others $entry) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- /* The operator's checksum must not replace the chart's, since each restarts the pods. */}}
{{- with get $pod.podAnnotations "checksum/config" }}
{{- $_ := set $pod.podAnnotations "checksum/extra-config" . }}
{{- $_ := unset $pod.podAnnotations "checksum/config" }}
{{- end }}
{{- toJson $pod }}
{{- end }}

{{- define "pilotfish.podLabels" -}}
{{- merge (dict "pilotfish.io/inject" "false") .selector .podLabels | toYaml }}
{{- end }}

{{- /* The entries of a list or map, to follow the chart's own. Nothing if it is empty. */}}
{{- define "pilotfish.entries" -}}
{{- with . }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /* A pod's `extraEnv` without repeats. Called with the pod's values and the customary names that it sets itself. */}}
{{- define "pilotfish.extraEnv" -}}
{{- range (first .).extraEnv }}
{{- if not (has .name (rest $)) }}
- {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Pod placement and priority. */}}
{{- define "pilotfish.scheduling" -}}
{{- range $key, $value := pick . "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Topology spread constraints. By default, pods spread across nodes and zones where possible. */}}
{{- define "pilotfish.spread" -}}
{{- $defaults := list }}
{{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
{{- $defaults = append $defaults (dict "maxSkew" 1 "topologyKey" . "whenUnsatisfiable" "ScheduleAnyway") }}
{{- end }}
{{- range .topologySpreadConstraints | default $defaults }}
{{- if not (hasKey . "labelSelector") }}{{ $_ := set . "labelSelector" (dict "matchLabels" $.selector) }}{{ end }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- /* A component's ServiceAccount, which is also its workload identity. Called with (list . "component"). */}}
{{- define "pilotfish.accountName" -}}
{{- $root := first . }}
{{- $component := last . }}
{{- $values := index $root.Values (eq $component "data" | ternary "platform" $component) }}
{{- (($values).serviceAccount).name | default (printf "%s-%s" (include "pilotfish.name" $root) $component) }}
{{- end }}

{{- /* A ServiceAccount, unless the operator creates it. Called with the root, its name and the component's `serviceAccount`. */}}
{{- define "pilotfish.serviceAccount" -}}
{{- $root := first . }}
{{- $shared := $root.Values.serviceAccount | default dict }}
{{- $own := last . | default dict }}
{{- if dig "create" (dig "create" true $shared) $own -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ index . 1 }}
  namespace: {{ $root.Release.Namespace }}
  labels: {{- include "pilotfish.labels" $root | nindent 4 }}
  {{- with merge dict ($own.annotations | default dict) ($shared.annotations | default dict) }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- end }}

{{- /* Hashes a ConfigMap without its labels, which Flux may change with each commit. Called with (list . "/file"). */}}
{{- define "pilotfish.checksum" -}}
{{- $root := first . }}
{{- $configMap := include (print $root.Template.BasePath (last .)) $root | fromYaml }}
{{- required "expected a ConfigMap with data" $configMap.data | toJson | sha256sum }}
{{- end }}
