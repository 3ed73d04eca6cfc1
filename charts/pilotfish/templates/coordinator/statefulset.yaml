{{- if .Values.coordinator.enabled }}
{{- $name := printf "%s-coordinator" (include "pilotfish.name" .) }}
{{- $account := include "pilotfish.accountName" (list . "coordinator") }}
{{- $c := .Values.coordinator }}
{{- $pod := include "pilotfish.podValues" (list . "coordinator" .Values $c) | fromJson }}
{{ include "pilotfish.serviceAccount" (list . $account $c.serviceAccount) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  {{- if not $c.autoscaling.enabled }}
  replicas: {{ $c.replicas }}
  {{- end }}
  serviceName: {{ $name }}-peers
  # The consensus group bootstraps only once all initial members are running.
  podManagementPolicy: Parallel
  # A restarted replica must stay ready this long before the rollout continues.
  minReadySeconds: 15
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "coordinator") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "pilotfish.podLabels" $pod | nindent 8 }}
      annotations:
        checksum/config: {{ include "pilotfish.checksum" (list . "/coordinator/config.yaml") }}
        {{- include "pilotfish.entries" $pod.podAnnotations | nindent 8 }}
    spec:
      serviceAccountName: {{ $account }}
      automountServiceAccountToken: {{ not (empty (or $c.scaling.namespaces ($c.recovery).namespaces ($c.recovery).evict .Values.injector.enabled (.Values.platform).enabled)) }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      {{- include "pilotfish.imagePullSecrets" . | nindent 6 }}
      securityContext: {{- toYaml $pod.podSecurityContext | nindent 8 }}
      topologySpreadConstraints: {{- include "pilotfish.spread" $pod | nindent 8 }}
      {{- include "pilotfish.scheduling" $pod | nindent 6 }}
      containers:
        - name: coordinator
          image: {{ include "pilotfish.image" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [pilotfish, coordinator, --config, /etc/pilotfish/config/coordinator.yaml]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: PILOTFISH_AGENT_ID, value: $(POD_NAME) }
            - { name: PILOTFISH_COORDINATOR_ADVERTISE, value: $(POD_NAME).{{ $name }}-peers.{{ .Release.Namespace }}.svc:15040 }
            {{- if $c.secretName }}
            - { name: POD_PILOTFISH_SECRETS, value: /etc/pilotfish/secret }
            {{- end }}
            {{- include "pilotfish.extraEnv" (list $pod "POD_NAME") | nindent 12 }}
          ports:
            - { name: api, containerPort: 15040 }
            - { name: agents, containerPort: 7950 }
            - { name: gossip, containerPort: 7946 }
            - { name: gossip-udp, containerPort: 7946, protocol: UDP }
            - { name: consensus, containerPort: 7948 }
            - { name: health, containerPort: 15021 }
            {{- if eq (include "pilotfish.backupTransport" .) "identity" }}
            - { name: api-tls, containerPort: 15045 }
            {{- end }}
            {{- if include "pilotfish.metricsSecret" . }}
            - { name: metrics-api, containerPort: 15443 }
            {{- end }}
            {{- if $c.scaling.keda }}
            - { name: keda, containerPort: 15444 }
            {{- end }}
            {{- if include "pilotfish.wan" . }}
            - { name: regions, containerPort: 7947 }
            - { name: regions-udp, containerPort: 7947, protocol: UDP }
            {{- end }}
            {{- if include "pilotfish.global" . }}
            - { name: global, containerPort: {{ include "pilotfish.port" (list . "global") }} }
            {{- end }}
          # Unlike the agent's probe, this requires a known leader, so a rollout continues only while there is a quorum.
          readinessProbe:
            httpGet:
              path: /readyz
              port: api
              scheme: {{ or $c.tls.secretName (dig "coordinator" "tls" false ($c.config | default dict)) | empty | ternary "HTTP" "HTTPS" }}
            periodSeconds: 5
            timeoutSeconds: 3
          {{- include "pilotfish.healthProbes" "{ path: /healthz, port: health }" | nindent 10 }}
          resources: {{- toYaml $c.resources | nindent 12 }}
          securityContext: {{- toYaml $pod.containerSecurityContext | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/pilotfish/config, readOnly: true }
            - { name: keys, mountPath: /etc/pilotfish/keys, readOnly: true }
            - { name: data, mountPath: /var/lib/pilotfish }
            {{- if include "pilotfish.coordinatorIdentity" . }}
            {{- include "pilotfish.identityMounts" . | nindent 12 }}
            {{- end }}
            {{- if $c.secretName }}
            - { name: secret, mountPath: /etc/pilotfish/secret, readOnly: true }
            {{- end }}
            {{- if include "pilotfish.metricsSecret" . }}
            - { name: metrics-tls, mountPath: /etc/pilotfish/metrics-tls, readOnly: true }
            {{- end }}
            {{- if (.Values.database).passwordSecret }}
            - { name: shard-password, mountPath: /etc/pilotfish/shard-password, readOnly: true }
            {{- end }}
            {{- if $c.scaling.webhookSecret }}
            - { name: webhook-secret, mountPath: /etc/pilotfish/webhook-secret, readOnly: true }
            {{- end }}
            {{- if $c.tls.secretName }}
            - { name: tls, mountPath: /etc/pilotfish/tls, readOnly: true }
            {{- end }}
            {{- include "pilotfish.entries" $pod.extraVolumeMounts | nindent 12 }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: keys
          secret: { secretName: {{ include "pilotfish.keysSecret" . }}, defaultMode: 0440 }
        {{- if include "pilotfish.coordinatorIdentity" . }}
        {{- include "pilotfish.identityVolumes" . | nindent 8 }}
        {{- end }}
        {{- with $c.secretName }}
        - name: secret
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- with include "pilotfish.metricsSecret" . }}
        - name: metrics-tls
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- with (.Values.database).passwordSecret }}
        - name: shard-password
          secret: { secretName: {{ . | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- with $c.scaling.webhookSecret }}
        - name: webhook-secret
          secret: { secretName: {{ . | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- with $c.tls.secretName }}
        - name: tls
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- if not $c.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- include "pilotfish.entries" $pod.extraVolumes | nindent 8 }}
  {{- if $c.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $c.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ $c.persistence.size }} } }
  {{- end }}
{{- range include "pilotfish.liveNamespaces" (list . $c.scaling.namespaces) | fromJsonArray }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-scaling
  namespace: {{ . }}
  labels: {{- include "pilotfish.labels" $ | nindent 4 }}
rules:
  - { apiGroups: [apps], resources: [deployments/scale, statefulsets/scale, replicasets/scale], verbs: [get, update] }
  - { apiGroups: [argoproj.io], resources: [rollouts/scale], verbs: [get, update] }
  - { apiGroups: [""], resources: [pods], verbs: [list, watch] }
  - { apiGroups: [metrics.k8s.io], resources: [pods], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-scaling
  namespace: {{ . }}
  labels: {{- include "pilotfish.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-scaling }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ $.Release.Namespace }} }
{{- end }}
{{- if .Values.injector.enabled }}
---
# Shards and scaling read the pods' state and their use of cpu and memory, also where an HPA or KEDA applies the result.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-{{ .Release.Namespace }}-pod-metrics
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [pods], verbs: [list, watch] }
  - { apiGroups: [metrics.k8s.io], resources: [pods], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-{{ .Release.Namespace }}-pod-metrics
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}-{{ .Release.Namespace }}-pod-metrics }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ .Release.Namespace }} }
{{- end }}
{{- if or (.Values.platform).enabled ($c.recovery).evict (hasKey (.Values.injector.agentConfig | default dict) "insights") }}
---
# Failure prediction reads the pods' limits, restarts, readiness and owners.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-{{ .Release.Namespace }}-prediction
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [pods], verbs: [list, watch] }
  {{- if and ($c.recovery).evict (not $c.recovery.namespaces) }}
  - { apiGroups: [""], resources: [pods], verbs: [get] }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-{{ .Release.Namespace }}-prediction
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}-{{ .Release.Namespace }}-prediction }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ .Release.Namespace }} }
{{- end }}
{{- range include "pilotfish.liveNamespaces" (list . ($c.recovery).namespaces) | fromJsonArray }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-recovery
  namespace: {{ . }}
  labels: {{- include "pilotfish.labels" $ | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [pods], verbs: [get] }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-recovery
  namespace: {{ . }}
  labels: {{- include "pilotfish.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-recovery }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ $.Release.Namespace }} }
{{- end }}
---
# Routes operators, the CLI and agents to any ready replica.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "pilotfish.labels" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
spec:
  selector: {{- include "pilotfish.selector" (list . "coordinator") | nindent 4 }}
  ports:
    - { name: api, port: 15040, targetPort: api }
    - { name: agents, port: 7950, targetPort: agents }
    - { name: health, port: 15021, targetPort: health }
    {{- if eq (include "pilotfish.backupTransport" .) "identity" }}
    - { name: api-tls, port: 15045, targetPort: api-tls }
    {{- end }}
    {{- if include "pilotfish.metricsSecret" . }}
    - { name: metrics-api, port: 443, targetPort: metrics-api }
    {{- end }}
    {{- if $c.scaling.keda }}
    - { name: keda, port: 15444, targetPort: keda }
    {{- end }}
{{- if include "pilotfish.metricsSecret" . }}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata:
  name: v1beta1.external.metrics.k8s.io
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  group: external.metrics.k8s.io
  version: v1beta1
  groupPriorityMinimum: 100
  versionPriority: 100
  service: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, port: 443 }
  {{- if $c.scaling.externalMetrics.secretName }}
  {{- with $c.scaling.externalMetrics.caBundle }}
  caBundle: {{ . }}
  {{- else }}
  insecureSkipTLSVerify: true
  {{- end }}
  {{- end }}
{{- end }}
---
# Peer discovery, including replicas that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "pilotfish.selector" (list . "coordinator") | nindent 4 }}
  ports:
    - { name: gossip, port: 7946, targetPort: gossip }
    - { name: consensus, port: 7948, targetPort: consensus }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  # Evict one replica at a time to preserve the quorum.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "coordinator") | nindent 6 }}
{{- with $c.autoscaling }}
{{- if .enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "pilotfish.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: {{ $name }} }
  minReplicas: {{ .min }}
  maxReplicas: {{ .max }}
  metrics:
    - type: ContainerResource
      containerResource:
        name: cpu
        container: coordinator
        target: { type: Utilization, averageUtilization: {{ .cpuUtilization }} }
{{- end }}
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
    matchLabels: {{- include "pilotfish.selector" (list . "coordinator") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "pilotfish.selector" (list . "coordinator") | nindent 14 }}
    - from: {{ include "pilotfish.agentPods" . }}
      ports: {{ include "pilotfish.ports" (list . "agents" "gossip" "consensus") }}
    - ports: [{ port: 15021, protocol: TCP }]
    {{- if include "pilotfish.metricsSecret" . }}
    # Open to all sources, because no selector can match the API server.
    - ports: [{ port: 15443, protocol: TCP }]
    {{- end }}
    {{- if $c.scaling.keda }}
    - ports: [{ port: 15444, protocol: TCP }]
    {{- end }}
    {{- if include "pilotfish.wan" . }}
    # Other regions' gateway addresses are unknown here. The fleet keyring authenticates their traffic.
    - ports: {{ include "pilotfish.ports" (list . "regions") }}
    {{- end }}
    {{- if or (include "pilotfish.global" .) (hasKey (dig "consensus" dict ($c.config | default dict)) "hierarchy") }}
    - ports: {{ include "pilotfish.ports" (list . "global") }}
    {{- end }}
    {{- with .Values.networkPolicy.apiFrom }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{ port: 15040, protocol: TCP }]
    {{- end }}
{{- end }}
{{- end }}
