{{- if (.Values.nodePlugin).enabled }}
{{- /* After `--reuse-values` from a chart without these values, only `enabled` is set. */}}
{{- $plugin := .Values.nodePlugin }}
{{- $chained := dig "chained" true $plugin }}
{{- $resources := $plugin.resources | default (dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "cpu" "1" "memory" "128Mi")) }}
{{- /* It runs as root, on every node and in another namespace, so the other shared values would stop it. */}}
{{- $shared := pick .Values "podLabels" "podAnnotations" }}
{{- $pod := include "pilotfish.podValues" (list . "node" $shared $plugin) | fromJson }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "pilotfish.name" . }}-node
  namespace: {{ $plugin.namespace | default "kube-system" }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "node") | nindent 6 }}
  updateStrategy: { rollingUpdate: { maxUnavailable: 10% } }
  template:
    metadata:
      labels:
        {{- include "pilotfish.podLabels" $pod | nindent 8 }}
      {{- with $pod.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # It must start whatever the state of the CNI configuration, which it may have to repair.
      hostNetwork: true
      {{- with ($plugin.serviceAccount).name }}
      serviceAccountName: {{ . }}
      {{- end }}
      {{- with $plugin.podSecurityContext }}
      securityContext: {{- toYaml . | nindent 8 }}
      {{- end }}
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      nodeSelector: { kubernetes.io/os: linux }
      tolerations: [{ operator: Exists }]
      {{- include "pilotfish.imagePullSecrets" . | nindent 6 }}
      containers:
        - name: node
          image: {{ include "pilotfish.sidecarImage" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [pilotfish, node-plugin, --netns-dir, /host/netns]
          {{- with $pod.extraEnv }}
          env: {{- toYaml . | nindent 12 }}
          {{- end }}
          resources: {{- toYaml $resources | nindent 12 }}
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            readOnlyRootFilesystem: true
            # To enter pods' networks and add rules there.
            capabilities: { drop: [ALL], add: [SYS_ADMIN, NET_ADMIN, DAC_OVERRIDE] }
            seLinuxOptions: { type: spc_t }
            appArmorProfile: { type: Unconfined }
          volumeMounts:
            - { name: socket, mountPath: /run/pilotfish-node }
            - { name: netns, mountPath: /host/netns, mountPropagation: HostToContainer }
            {{- include "pilotfish.entries" $pod.extraVolumeMounts | nindent 12 }}
        {{- if $chained }}
        # If the node cannot provide a CNI folder, only this container fails, and pods still get their rules from the other.
        - name: chain
          image: {{ include "pilotfish.sidecarImage" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [pilotfish, node-plugin, --chain-only, --netns-dir, /host/netns, --bin-dir, /host/bin, --conf-dir, /host/conf]
          {{- with $pod.extraEnv }}
          env: {{- toYaml . | nindent 12 }}
          {{- end }}
          resources: {{- toYaml $resources | nindent 12 }}
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            readOnlyRootFilesystem: true
            # To write to CNI folders that root does not own.
            capabilities: { drop: [ALL], add: [DAC_OVERRIDE] }
            seLinuxOptions: { type: spc_t }
          volumeMounts:
            - { name: netns, mountPath: /host/netns, mountPropagation: HostToContainer, readOnly: true }
            - { name: bin, mountPath: /host/bin }
            - { name: conf, mountPath: /host/conf }
            {{- include "pilotfish.entries" $pod.extraVolumeMounts | nindent 12 }}
        {{- end }}
      volumes:
        - { name: socket, hostPath: { path: /run/pilotfish-node, type: DirectoryOrCreate } }
        - { name: netns, hostPath: { path: {{ $plugin.netnsDir | default "/var/run/netns" | quote }}, type: DirectoryOrCreate } }
        {{- if $chained }}
        # Without a type, because a failed check or mkdir in the kubelet would hold back the whole pod.
        - { name: bin, hostPath: { path: {{ $plugin.binDir | default "/opt/cni/bin" | quote }} } }
        - { name: conf, hostPath: { path: {{ $plugin.confDir | default "/etc/cni/net.d" | quote }} } }
        {{- end }}
        {{- include "pilotfish.entries" $pod.extraVolumes | nindent 8 }}
{{- end }}
