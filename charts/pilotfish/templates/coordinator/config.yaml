{{- if .Values.coordinator.enabled }}
{{- $name := printf "%s-coordinator" (include "pilotfish.name" .) }}
{{- $c := .Values.coordinator }}
{{- if and (eq $c.store.kind "memory") (gt (int $c.replicas) 1) }}
{{- fail "coordinator.store.kind: memory is for one replica: the others would know nothing of what it keeps" }}
{{- end }}
{{- if and $c.autoscaling.enabled (ne $c.store.kind "etcd") }}
{{- fail "coordinator.autoscaling needs coordinator.store.kind: etcd: with `group` the replicas are the voters, whose number must not follow the load" }}
{{- end }}
{{- if and (eq $c.store.kind "group") (not (has (int $c.replicas) (list 1 3 5))) }}
{{- fail "coordinator.replicas: expected 1, 3 or 5 with coordinator.store.kind: group: an even number survives no more failures than one less" }}
{{- end }}
{{- $any := ternary "[::]" "0.0.0.0" (eq (first .Values.ipFamilies) "ipv6") }}
{{- $own := dict
  "listen" (dict "egress" nil "admin" "127.0.0.1:15020" "health" (printf "%s:15021" $any))
  "cluster" (include "pilotfish.cluster" (merge (dict "keyring" "/etc/pilotfish/keys/keyring.json") .) | fromYaml)
  "coordinator" (dict
    "listen" (printf "%s:15040" $any)
    "agents" (dict "bind" (include "pilotfish.bind" (list . "agents")))
    "tokens" $c.tokens
    "anonymous" $c.anonymous
    "store" $c.store)
}}
{{- if $c.tls.secretName }}
{{- $_ := set $own.coordinator "tls" (dict "certificate" "/etc/pilotfish/tls/tls.crt" "key" "/etc/pilotfish/tls/tls.key") }}
{{- end }}
{{- if eq (include "pilotfish.backupTransport" .) "identity" }}
{{- $_ := set $own.coordinator "identity_listen" (printf "%s:15045" $any) }}
{{- end }}
{{- if ($c.recovery).evict }}
{{- $_ := set $own.coordinator "recovery" (dict "mode" "evict") }}
{{- else if (.Values.platform).enabled }}
{{- $_ := set $own.coordinator "recovery" (dict "mode" "dry_run") }}
{{- end }}
{{- $objectives := dict }}
{{- range $service, $given := .Values.monitoring.objectives }}
{{- $objective := pick $given "latency" }}
{{- /* `--set` passes 99.9 as a string. */}}
{{- with $given.availability }}{{ $_ := set $objective "availability" (float64 .) }}{{ end }}
{{- with $given.latencyPercentile }}{{ $_ := set $objective "latency_percentile" (float64 .) }}{{ end }}
{{- $_ := set $objectives $service $objective }}
{{- end }}
{{- with $objectives }}{{ $_ := set $own.coordinator "objectives" . }}{{ end }}
{{- $scaling := dict }}
{{- if include "pilotfish.metricsSecret" . }}
{{- $folder := "/etc/pilotfish/metrics-tls" }}
{{- $clients := empty $c.scaling.externalMetrics.secretName | ternary "/client-ca.crt" "/ca.crt" }}
{{- $tls := dict "certificate" (print $folder "/tls.crt") "key" (print $folder "/tls.key") "authorities" (print $folder $clients) }}
{{- $_ := set $tls "names" $c.scaling.externalMetrics.clientNames }}
{{- $_ := set $scaling "external_metrics" (dict "listen" (printf "%s:15443" $any) "tls" $tls) }}
{{- /* The certificate Job copies the cluster's own names, which replace the default. */}}
{{- if and (not $c.scaling.externalMetrics.secretName) (deepEqual $tls.names (list "front-proxy-client")) }}
{{- $_ := set $scaling.external_metrics "names_file" (print $folder "/client-names.json") }}
{{- end }}
{{- end }}
{{- if $c.scaling.webhookSecret }}{{ $_ := set $scaling "webhook_secret_file" "/etc/pilotfish/webhook-secret/secret" }}{{ end }}
{{- if $c.scaling.keda }}{{ $_ := set $scaling "keda" (dict "listen" (printf "%s:15444" $any)) }}{{ end }}
{{- with $scaling }}{{ $_ := set $own.coordinator "scaling" . }}{{ end }}
{{- if eq $c.store.kind "group" }}
{{- $names := list }}
{{- range until (int $c.replicas) }}{{ $names = append $names (printf "%s-%d" $name .) }}{{ end }}
{{- $_ := set $own "consensus" (dict "bind" (include "pilotfish.bind" (list . "consensus")) "data" "/var/lib/pilotfish/consensus" "voters" (int $c.replicas) "bootstrap" $names) }}
{{- with (.Values.consensus).mode }}{{ $_ := set $own.consensus "mode" . }}{{ end }}
{{- else if (.Values.consensus).mode }}
{{- fail "consensus.mode needs coordinator.store.kind: group" }}
{{- end }}
{{- with (.Values.database | default dict).config }}{{ $_ := set $own "database" (deepCopy .) }}{{ end }}
{{- if and $own.database (.Values.database).passwordSecret }}{{ $_ := set $own.database "password_file" "/etc/pilotfish/shard-password/password" }}{{ end }}
{{- if include "pilotfish.coordinatorIdentity" . }}{{ $own = merge $own (include "pilotfish.identityConfig" (list . list) | fromYaml) }}{{ end }}
{{- if include "pilotfish.linked" . }}
{{- $seeds := list }}
{{- range omit (.Values.gateway.gateways | default dict) .Values.region }}
{{- $seeds = append $seeds (regexReplaceAll "[0-9]+$" .address (include "pilotfish.port" (list $ "regions"))) }}
{{- end }}
{{- $_ := set $own.cluster "wan" (dict "bind" (include "pilotfish.bind" (list . "regions")) "seeds" $seeds) }}
{{- end }}
{{- if and (include "pilotfish.global" .) $own.consensus }}
{{- /* A region on its own forms no global group, because two groups could not be merged when their regions are linked. */}}
{{- $regions := include "pilotfish.regions" . | fromJsonArray }}
{{- $founders := gt (len $regions) 1 | ternary $regions list }}
{{- $_ := set $own.consensus "hierarchy" (dict "adopt_groups" true "regions" $founders "bind" (include "pilotfish.bind" (list . "global"))) }}
{{- end }}
{{- with .Values.access }}{{ $_ := set $own "access" (omit (include "pilotfish.access" $ | fromJson) "members") }}{{ end }}
{{- with .Values.region }}{{ $_ := set $own "agent" (dict "region" .) }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
data:
  coordinator.yaml: |
    {{- toYaml (mergeOverwrite $own ($c.config | default dict)) | nindent 4 }}
{{- end }}
