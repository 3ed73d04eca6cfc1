{{- if (.Values.platform).enabled }}
{{- $p := .Values.platform }}
{{- $rooms := $p.rooms | default dict }}
{{- $any := ternary "[::]" "0.0.0.0" (eq (first .Values.ipFamilies) "ipv6") }}
{{- $documents := dict "bind" (include "pilotfish.bind" (list . "documents")) }}
{{- /* An empty store waits for the others, unless all are empty. A PostgreSQL database or another region counts as one. */}}
{{- $regions := ternary (omit ((.Values.gateway).gateways | default dict) .Values.region) dict (not (empty (include "pilotfish.linked" .))) }}
{{- $_ := set $documents "bootstrap_expect" (add (len $regions) (empty $p.postgresSecret | ternary ($p.replicas | default 3) 1)) }}
{{- if $p.postgresSecret }}
{{- $_ := set $documents "postgres" "${DOCUMENTS_URL}" }}
{{- /* The variable is fixed when the pod starts. The file follows the Secret, so its credentials can rotate. */}}
{{- if not (($p.config).documents).postgres }}
{{- $_ := set $documents "password_file" "/etc/pilotfish/documents/url" }}
{{- end }}
{{- else }}
{{- $_ := set $documents "data" "/var/lib/pilotfish/documents" }}
{{- end }}
{{- $config := dict
  "listen" (dict "egress" nil "admin" "127.0.0.1:15020" "health" (printf "%s:15021" $any))
  "cluster" (include "pilotfish.cluster" (merge (dict "keyring" "/etc/pilotfish/keys/keyring.json") .) | fromYaml)
  "control" (dict "service" "pilotfish-data")
  "insights" dict
  "consensus" (include "pilotfish.consensusClient" (list . $p.config) | fromJson)
  "documents" $documents
}}
{{- /* Completions and embeddings call their models through the agent's own proxy. */}}
{{- if or ($p.config).completions (($p.config).chat).embeddings }}
{{- $_ := set $config.listen "egress" "127.0.0.1:15001" }}
{{- end }}
{{- $_ := set $config.cluster "join_before_ready" true }}
{{- /* kube-proxy and ingress controllers send connections to a pod for a moment after its termination has begun. */}}
{{- $_ := set $config "drain" (dict "delay" "5s") }}
{{- $config = merge $config (include "pilotfish.identityConfig" (list . (include "pilotfish.dataMtlsPorts" . | fromJsonArray)) | fromYaml) }}
{{- if $rooms.secret }}
{{- $listen := printf "%s:15031" (empty $rooms.plaintextFrom | ternary "127.0.0.1" $any) }}
{{- $_ := set $config "rooms" (dict "browser" (dict "listen" $listen "origins" ($rooms.origins | default list) "secrets" (list "${ROOM_SECRET}"))) }}
{{- end }}
{{- if (.Values.database).shared }}{{ $_ := set $config "database" (omit .Values.database.config "listen") }}{{ end }}
{{- if (.Values.cells).name }}
{{- $link := dict "bind" (include "pilotfish.bind" (list . "cells")) "keyring_file" "/etc/pilotfish/cells/keyring.json" }}
{{- $_ := set $config "cells" (merge $link (pick .Values.cells "name" "directory" "members")) }}
{{- end }}
{{- $overrides := $p.config | default dict }}
{{- if not $overrides.documents }}{{ $overrides = omit $overrides "documents" }}{{ end }}
{{- with .Values.access }}{{ $_ := set $config "access" (include "pilotfish.access" $ | fromJson) }}{{ end }}
{{- with (.Values.access).audit }}{{ $_ := set $config.access "audit" (merge (deepCopy .) (dict "directory" "/var/lib/pilotfish/audit")) }}{{ end }}
{{- with .Values.region }}{{ $_ := set $config "agent" (dict "region" .) }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "pilotfish.name" . }}-data
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
data:
  data.yaml: |
    {{- toYaml (mergeOverwrite $config $overrides) | nindent 4 }}
  {{- if not $p.postgresSecret }}
  restore.yaml: |
    documents: { data: /var/lib/pilotfish/documents }
  {{- else }}
  jobs.yaml: |
    {{- include "pilotfish.identityConfig" (list . list) | nindent 4 }}
  {{- end }}
{{- end }}
