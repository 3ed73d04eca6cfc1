{{- if (.Values.gateway).enabled }}
{{- $g := .Values.gateway }}
{{- $name := printf "%s-gateway" (include "pilotfish.name" .) }}
{{- $any := ternary "[::]" "0.0.0.0" (eq (first .Values.ipFamilies) "ipv6") }}
{{- $region := required "region: expected the name that other regions' gateways list this one under" .Values.region }}
{{- $secret := required "gateway.keysSecret: expected a Secret whose keyring.json is the same in every region" $g.keysSecret }}
{{- $remotes := omit ($g.gateways | default dict) $region }}
{{- $classes := $g.classes | default dict }}
{{- $tunnels := dict }}
{{- $ports := list }}
{{- range $key, $tunnel := $g.tunnels }}
{{- $port := int $tunnel.port }}
{{- if has $port (concat $ports (list 7946 7960 15020 15021)) }}
{{- fail (printf "gateway.tunnels.%s.port: found %d, expected a port that the gateway does not use yet" $key $port) }}
{{- end }}
{{- range append ($tunnel.via | default list) $tunnel.region }}
{{- if not (hasKey $remotes .) }}{{ fail (printf "gateway.tunnels.%s: found %q, expected another region in gateway.gateways" $key .) }}{{ end }}
{{- end }}
{{- if not (has ($tunnel.traffic_class | default "interactive") (concat (keys $classes) (list "interactive" "replication" "bulk"))) }}
{{- fail (printf "gateway.tunnels.%s.traffic_class: found %q, expected interactive, replication, bulk or one of gateway.classes" $key $tunnel.traffic_class) }}
{{- end }}
{{- $ports = append $ports $port }}
{{- $_ := set $tunnels $key (set (omit $tunnel "port") "listen" (printf "%s:%d" $any $port)) }}
{{- end }}
{{- $config := dict
  "agent" (dict "region" $region)
  "listen" (dict "egress" nil "admin" "127.0.0.1:15020" "health" (printf "%s:15021" $any))
  "drain" (dict "delay" "0s" "timeout" "10s")
  "network" (dict
    "bind" (printf "%s:7960" $any)
    "keyring_file" "/etc/pilotfish/gateway-keys/keyring.json"
    "gateways" $remotes
    "exports" ($g.exports | default dict)
    "classes" $classes
    "tunnels" $tunnels)
}}
{{- if .Values.coordinator.enabled }}
{{- $_ := set $config "cluster" (include "pilotfish.cluster" (merge (dict "keyring" "/etc/pilotfish/keys/keyring.json") .) | fromYaml) }}
{{- $_ := set $config "control" dict }}
{{- end }}
{{- with .Values.access }}{{ $_ := set $config "access" (deepCopy .) }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
data:
  gateway.yaml: |
    {{- toYaml $config | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  # Other regions keep one link per region, so two pods would displace each other.
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "gateway") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "pilotfish.selector" (list . "gateway") | nindent 8 }}
        pilotfish.io/inject: "false"
      annotations:
        # The gateway reloads `network`, so neither it nor the tunnels' ports appear in the pod template.
        checksum/config: {{ omit $config "network" | toJson | sha256sum }}
        {{- with $g.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "pilotfish.imagePullSecrets" . | nindent 6 }}
      securityContext: {{- include "pilotfish.podSecurity" . | nindent 8 }}
      {{- include "pilotfish.scheduling" $g | nindent 6 }}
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
          ports:
            - { name: link, containerPort: 7960 }
            - { name: health, containerPort: 15021 }
            {{- if .Values.coordinator.enabled }}
            - { name: gossip, containerPort: 7946 }
            - { name: gossip-udp, containerPort: 7946, protocol: UDP }
            {{- end }}
          readinessProbe:
            httpGet: { path: /readyz, port: health }
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /healthz, port: health }
            failureThreshold: 6
          resources: {{- toYaml ($g.resources | default dict) | nindent 12 }}
          securityContext: {{- include "pilotfish.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/pilotfish/config, readOnly: true }
            - { name: gateway-keys, mountPath: /etc/pilotfish/gateway-keys, readOnly: true }
            {{- if .Values.coordinator.enabled }}
            - { name: keys, mountPath: /etc/pilotfish/keys, readOnly: true }
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: gateway-keys
          secret: { secretName: {{ $secret | quote }}, defaultMode: 0440 }
        {{- if .Values.coordinator.enabled }}
        - name: keys
          secret: { secretName: {{ include "pilotfish.keysSecret" . }}, defaultMode: 0440 }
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
  {{- with ($g.service).loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "pilotfish.selector" (list . "gateway") | nindent 4 }}
  ports:
    - { name: link, port: 7960, targetPort: link }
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
    - ports: [{ port: 7960, protocol: TCP }, { port: 15021, protocol: TCP }]
    {{- $injected := dict "namespaceSelector" dict "podSelector" (dict "matchLabels" (dict "pilotfish.io/injected" "true")) }}
    {{- $fleet := list $injected (dict "podSelector" (dict "matchLabels" (include "pilotfish.selector" (list . "coordinator") | fromYaml))) }}
    {{- if .Values.coordinator.enabled }}
    - from: {{ toJson $fleet }}
      ports: [{ port: 7946, protocol: TCP }, { port: 7946, protocol: UDP }]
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
