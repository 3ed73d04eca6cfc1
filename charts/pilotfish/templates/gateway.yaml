{{- if (.Values.gateway).enabled }}
{{- $g := .Values.gateway }}
{{- $name := printf "%s-gateway" (include "pilotfish.name" .) }}
{{- $account := include "pilotfish.accountName" (list . "gateway") }}
{{- $any := ternary "[::]" "0.0.0.0" (eq (first .Values.ipFamilies) "ipv6") }}
{{- $region := required "region: expected the name that other regions' gateways list this one under" .Values.region }}
{{- /* Under your own CA, gateways authenticate by certificate. Keys of their own then remain as a fallback for peers without one. */}}
{{- $identified := and (include "pilotfish.mtls" .) (.Values.mtls).caSecret }}
{{- $secret := $g.keysSecret }}
{{- if not $identified }}
{{- $secret = required "gateway.keysSecret: expected a Secret whose keyring.json is the same in every region, or mtls.caSecret" ($secret | default .Values.fleet.existingSecret) }}
{{- end }}
{{- $replicas := $g.replicas | default 1 | int }}
{{- $link := include "pilotfish.port" (list . "link") | int }}
{{- $links := untilStep $link (add $link $replicas | int) 1 }}
{{- /* With the platform, callers reach the tunnels over mTLS. */}}
{{- $exposed := not (empty (.Values.platform).enabled) }}
{{- $remotes := omit ($g.gateways | default dict) $region | deepCopy }}
{{- range $key, $remote := $remotes }}
{{- if $identified }}
{{- $_ := set $remote "identity" ($remote.identity | default (printf "/ns/%s/sa/%s" $.Release.Namespace $account)) }}
{{- else if $remote.identity }}
{{- fail (printf "gateway.gateways.%s.identity: needs mtls.mode, and mtls.caSecret under a root that the regions share" $key) }}
{{- end }}
{{- end }}
{{- range $section, $entries := dict "gateways" $remotes "exports" $g.exports }}
{{- range $key, $entry := $entries }}
{{- if not (regexMatch `^([^/:]+|\[.+\]):[0-9]+$|^unix:|\$\{` $entry.address) }}
{{- fail (printf "gateway.%s.%s.address: found %q, expected host:port" $section $key $entry.address) }}
{{- end }}
{{- end }}
{{- end }}
{{- $classes := $g.classes | default dict }}
{{- $tunnels := dict }}
{{- $ports := list }}
{{- range $key, $tunnel := $g.tunnels }}
{{- $port := int $tunnel.port }}
{{- if has $port (concat $ports $links (list 7946 15020 15021)) }}
{{- fail (printf "gateway.tunnels.%s.port: found %d, expected a port that the gateway does not use yet" $key $port) }}
{{- end }}
{{- range append ($tunnel.via | default list) $tunnel.region }}
{{- if not (hasKey $remotes .) }}{{ fail (printf "gateway.tunnels.%s: found %q, expected another region in gateway.gateways" $key .) }}{{ end }}
{{- end }}
{{- if not (has ($tunnel.traffic_class | default "interactive") (concat (keys $classes) (list "interactive" "replication" "bulk"))) }}
{{- fail (printf "gateway.tunnels.%s.traffic_class: found %q, expected interactive, replication, bulk or one of gateway.classes" $key $tunnel.traffic_class) }}
{{- end }}
{{- $ports = append $ports $port }}
{{- $_ := set $tunnels $key (set (omit $tunnel "port") "listen" (printf "%s:%d" (ternary "127.0.0.1" $any $exposed) $port)) }}
{{- end }}
{{- $config := dict
  "agent" (dict "region" $region)
  "listen" (dict "egress" nil "admin" "127.0.0.1:15020" "health" (printf "%s:15021" $any))
  "drain" (dict "delay" "0s" "timeout" "10s")
  "network" (dict
    "gateways" $remotes
    "exports" ($g.exports | default dict)
    "classes" $classes
    "unready_timeout" "0s"
    "tunnels" $tunnels)
}}
{{- if $secret }}{{ $_ := set $config.network "keyring_file" "/etc/pilotfish/gateway-keys/keyring.json" }}{{ end }}
{{- if .Values.coordinator.enabled }}
{{- $_ := set $config "cluster" (include "pilotfish.cluster" (merge (dict "keyring" "/etc/pilotfish/keys/keyring.json") .) | fromYaml) }}
{{- $_ := set $config "control" dict }}
{{- end }}
{{- with .Values.access }}{{ $_ := set $config "access" (omit (include "pilotfish.access" $ | fromJson) "members") }}{{ end }}
{{- $mtls := include "pilotfish.mtls" . }}
{{- if $mtls }}{{ $config = merge $config (include "pilotfish.identityConfig" (list . (ternary $ports list $exposed)) | fromYaml) }}{{ end }}
{{- $pod := include "pilotfish.podValues" (list . "gateway" .Values $g) | fromJson }}
{{ include "pilotfish.serviceAccount" (list . $account $g.serviceAccount) }}
{{- /* A gateway keeps one link per region, so each replica is a Deployment that links to its counterparts on a port of its own. */}}
{{- range $index := until $replicas }}
{{- with $ }}
{{- $suffix := eq $index 0 | ternary "" (printf "-%d" $index) }}
{{- $own := deepCopy $config }}
{{- $_ := set $own.network "bind" (printf "%s:%d" $any (add $link $index)) }}
{{- range $own.network.gateways }}
{{- $_ := set . "address" (regexReplaceAll "[0-9]+$" .address (regexFind "[0-9]+$" .address | atoi | add $index | toString)) }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}{{ $suffix }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
data:
  gateway.yaml: |
    {{- toYaml $own | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}{{ $suffix }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "gateway") | nindent 6 }}
      {{- if $index }}
      pilotfish.io/gateway: {{ quote $index }}
      {{- end }}
  template:
    metadata:
      labels:
        {{- include "pilotfish.podLabels" $pod | nindent 8 }}
        {{- if $index }}
        pilotfish.io/gateway: {{ quote $index }}
        {{- end }}
        {{- if $exposed }}
        pilotfish.io/mtls: "true"
        {{- end }}
      annotations:
        # The gateway reloads `network`, so neither it nor the tunnels' ports appear in the pod template.
        checksum/config: {{ omit $config "network" "identity" | merge (omit ($config.identity | default dict) "expose") | toJson | sha256sum }}
        {{- if $exposed }}
        pilotfish.io/exclude-inbound-ports: "{{ include "pilotfish.port" (list . "gossip") }},{{ add $link $index }},15021"
        {{- end }}
        {{- include "pilotfish.entries" $pod.podAnnotations | nindent 8 }}
    spec:
      serviceAccountName: {{ $account }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "pilotfish.imagePullSecrets" . | nindent 6 }}
      securityContext: {{- toYaml $pod.podSecurityContext | nindent 8 }}
      terminationGracePeriodSeconds: {{ add 30 (mul 20 $index) }}
      topologySpreadConstraints: {{- include "pilotfish.spread" $pod | nindent 8 }}
      {{- include "pilotfish.scheduling" $pod | nindent 6 }}
      containers:
        - name: gateway
          image: {{ include "pilotfish.image" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [pilotfish, agent, --config, /etc/pilotfish/config/gateway.yaml]
          env:
            - name: PILOTFISH_AGENT_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            {{- include "pilotfish.extraEnv" (list $pod "POD_IP") | nindent 12 }}
          {{- if $index }}
          # An upgrade replaces all replicas at once. This one keeps serving until the one before it is back.
          lifecycle:
            preStop: { exec: { command: [sleep, {{ mul 20 $index | quote }}] } }
          {{- end }}
          ports:
            - { name: link{{ $suffix }}, containerPort: {{ add $link $index }} }
            - { name: health, containerPort: 15021 }
            {{- if .Values.coordinator.enabled }}
            - { name: gossip, containerPort: 7946 }
            - { name: gossip-udp, containerPort: 7946, protocol: UDP }
            {{- end }}
          readinessProbe:
            httpGet: { path: /readyz, port: health }
            periodSeconds: 2
            timeoutSeconds: 3
          {{- include "pilotfish.healthProbes" "{ path: /healthz, port: health }" | nindent 10 }}
          resources: {{- toYaml ($g.resources | default dict) | nindent 12 }}
          securityContext: {{- toYaml $pod.containerSecurityContext | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/pilotfish/config, readOnly: true }
            {{- if $secret }}
            - { name: gateway-keys, mountPath: /etc/pilotfish/gateway-keys, readOnly: true }
            {{- end }}
            {{- if .Values.coordinator.enabled }}
            - { name: keys, mountPath: /etc/pilotfish/keys, readOnly: true }
            {{- end }}
            {{- if $mtls }}
            {{- include "pilotfish.identityMounts" . | nindent 12 }}
            {{- end }}
            {{- include "pilotfish.entries" $pod.extraVolumeMounts | nindent 12 }}
      volumes:
        {{- if $mtls }}
        {{- include "pilotfish.identityVolumes" . | nindent 8 }}
        {{- end }}
        - name: config
          configMap: { name: {{ $name }}{{ $suffix }} }
        {{- if $secret }}
        - name: gateway-keys
          secret: { secretName: {{ $secret | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- if .Values.coordinator.enabled }}
        - name: keys
          secret: { secretName: {{ include "pilotfish.keysSecret" . }}, defaultMode: 0440 }
        {{- end }}
        {{- include "pilotfish.entries" $pod.extraVolumes | nindent 8 }}
{{- end }}
{{- end }}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  minAvailable: {{ sub $replicas 1 }}
  # No gateway is ready while the region is cut off, which must not block node drains.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "gateway") | nindent 6 }}
{{- end }}
---
# For other regions' gateways. It never exposes the tunnels, which do not authenticate clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-link
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
  {{- with ($g.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ ($g.service).type | default "LoadBalancer" }}
  # A gateway without a path is not ready, and only a link can give it one.
  publishNotReadyAddresses: true
  {{- with ($g.service).loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- /* Each port leads to the pods that have a port of its name. */}}
  {{- $selector := include "pilotfish.selector" (list . "gateway") | fromYaml }}
  {{- if include "pilotfish.linked" . }}{{ $selector = omit $selector "app.kubernetes.io/component" }}{{ end }}
  selector: {{- toYaml $selector | nindent 4 }}
  ports:
    {{- range $index, $port := $links }}
    {{- $target := eq $index 0 | ternary "link" (printf "link-%d" $index) }}
    - { name: {{ $target }}, port: {{ $port }}, targetPort: {{ $target }} }
    {{- end }}
    {{- if include "pilotfish.linked" . }}
    - { name: regions, port: {{ include "pilotfish.port" (list . "regions") }}, targetPort: regions }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "pilotfish.labels" . | nindent 4 }}
    app.kubernetes.io/component: gateway
spec:
  selector: {{- include "pilotfish.selector" (list . "gateway") | nindent 4 }}
  ports:
    - { name: health, port: 15021, targetPort: health }
    {{- range $ports }}
    - { name: tunnel-{{ . }}, port: {{ . }}, targetPort: {{ . }} }
    {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pilotfish.selector" (list . "gateway") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{{ range $links }}{ port: {{ . }}, protocol: TCP }, {{ end }}{ port: 15021, protocol: TCP }]
    {{- $fleet := include "pilotfish.agentPods" . | fromJsonArray }}
    {{- if .Values.coordinator.enabled }}
    - from: {{ toJson $fleet }}
      ports: {{ include "pilotfish.ports" (list . "gossip") }}
    {{- end }}
    {{- with $ports }}
    - from: {{ $g.tunnelsFrom | default $fleet | toJson }}
      ports:
        {{- range . }}
        - { port: {{ . }}, protocol: TCP }
        {{- end }}
    {{- end }}
{{- end }}
{{- end }}
