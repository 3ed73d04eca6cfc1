{{- if .Values.injector.enabled }}
{{- $name := printf "%s-injector" (include "pilotfish.name" .) }}
{{- $account := include "pilotfish.accountName" (list . "injector") }}
{{- $pod := include "pilotfish.podValues" (list . "injector" .Values .Values.injector) | fromJson }}
{{ include "pilotfish.serviceAccount" (list . $account .Values.injector.serviceAccount) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  {{- if not .Values.injector.autoscaling.enabled }}
  replicas: {{ .Values.injector.replicas }}
  {{- end }}
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "injector") | nindent 6 }}
  strategy:
    {{- if .Values.injector.hostNetwork }}
    # A new pod may need the node's ports that an old one holds.
    rollingUpdate: { maxUnavailable: 1, maxSurge: 1 }
    {{- else }}
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
    {{- end }}
  template:
    metadata:
      labels:
        {{- include "pilotfish.podLabels" $pod | nindent 8 }}
      annotations:
        checksum/config: {{ include "pilotfish.checksum" (list . "/injector/config.yaml") }}
        {{- include "pilotfish.entries" $pod.podAnnotations | nindent 8 }}
    spec:
      serviceAccountName: {{ $account }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- if .Values.injector.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      {{- include "pilotfish.imagePullSecrets" . | nindent 6 }}
      securityContext: {{- toYaml $pod.podSecurityContext | nindent 8 }}
      topologySpreadConstraints: {{- include "pilotfish.spread" $pod | nindent 8 }}
      {{- include "pilotfish.scheduling" $pod | nindent 6 }}
      containers:
        - name: injector
          image: {{ include "pilotfish.image" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [pilotfish, injector, --config, /etc/pilotfish/config/injector.yaml]
          {{- with $pod.extraEnv }}
          env: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - { name: https, containerPort: 15443 }
            {{- if include "pilotfish.mtls" . }}
            - { name: issuer, containerPort: 15444 }
            {{- end }}
            {{- if include "pilotfish.discovery" . }}
            - { name: discovery, containerPort: 15445 }
            {{- end }}
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 3
          {{- include "pilotfish.healthProbes" "{ path: /healthz, port: https, scheme: HTTPS }" | nindent 10 }}
          lifecycle:
            # The API server keeps sending requests briefly after pod termination begins.
            preStop: { exec: { command: [sleep, "5"] } }
          resources: {{- toYaml .Values.injector.resources | nindent 12 }}
          securityContext: {{- toYaml $pod.containerSecurityContext | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/pilotfish/config, readOnly: true }
            - { name: certificate, mountPath: /etc/pilotfish/tls, readOnly: true }
            {{- include "pilotfish.entries" $pod.extraVolumeMounts | nindent 12 }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: certificate
          secret: { secretName: {{ include "pilotfish.certificateSecret" . }}, defaultMode: 0440 }
        {{- include "pilotfish.entries" $pod.extraVolumes | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "pilotfish.labels" . | nindent 4 }}
    app.kubernetes.io/component: injector
spec:
  selector: {{- include "pilotfish.selector" (list . "injector") | nindent 4 }}
  ports:
    - { name: https, port: 443, targetPort: https }
    {{- if include "pilotfish.mtls" . }}
    - { name: issuer, port: 15444, targetPort: issuer }
    {{- end }}
    {{- if include "pilotfish.discovery" . }}
    - { name: discovery, port: 15445, targetPort: discovery }
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # Unhealthy pods serve no traffic and must not block node drains.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "injector") | nindent 6 }}
{{- with .Values.injector.autoscaling }}
{{- if .enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "pilotfish.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: {{ $name }} }
  minReplicas: {{ .min }}
  maxReplicas: {{ .max }}
  metrics:
    - type: ContainerResource
      containerResource:
        name: cpu
        container: injector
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
    matchLabels: {{- include "pilotfish.selector" (list . "injector") | nindent 6 }}
  # Egress stays open: no portable rule selects the API server.
  policyTypes: [Ingress]
  ingress:
    # The API server is outside the pod network, so no selector can match it.
    - ports: [{ port: 15443, protocol: TCP }]
    {{- if include "pilotfish.mtls" . }}
    - from: {{ include "pilotfish.agentPods" . }}
      ports: [{ port: 15444, protocol: TCP }]
    {{- end }}
    {{- if include "pilotfish.discovery" . }}
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels: { pilotfish.io/injected: "true" }
      ports: [{ port: 15445, protocol: TCP }]
    {{- end }}
{{- end }}
{{- end }}
