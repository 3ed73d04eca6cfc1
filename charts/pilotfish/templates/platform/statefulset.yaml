{{- if (.Values.platform).enabled }}
{{- $p := .Values.platform }}
{{- $rooms := $p.rooms | default dict }}
{{- $name := printf "%s-data" (include "pilotfish.name" .) }}
{{- $account := include "pilotfish.accountName" (list . "data") }}
{{- $pod := include "pilotfish.podValues" (list . "data" .Values $p) | fromJson }}
{{- $hasClaim := include "pilotfish.dataHasClaims" . }}
{{ include "pilotfish.serviceAccount" (list . $account $p.serviceAccount) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  replicas: {{ $p.replicas | default 3 }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "data") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "pilotfish.podLabels" $pod | nindent 8 }}
        pilotfish.io/mtls: "true"
      annotations:
        checksum/config: {{ include "pilotfish.checksum" (list . "/platform/config.yaml") }}
        {{- include "pilotfish.onlyMtlsPorts" (include "pilotfish.dataMtlsPorts" . | fromJsonArray) | nindent 8 }}
        {{- include "pilotfish.entries" $pod.podAnnotations | nindent 8 }}
    spec:
      serviceAccountName: {{ $account }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      {{- include "pilotfish.imagePullSecrets" . | nindent 6 }}
      securityContext: {{- toYaml $pod.podSecurityContext | nindent 8 }}
      topologySpreadConstraints: {{- include "pilotfish.spread" $pod | nindent 8 }}
      {{- include "pilotfish.scheduling" $pod | nindent 6 }}
      containers:
        - name: data
          image: {{ include "pilotfish.image" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [pilotfish, agent, --config, /etc/pilotfish/config/data.yaml]
          env:
            - { name: PILOTFISH_CONFIG, value: /etc/pilotfish/config/data.yaml }
            - name: PILOTFISH_AGENT_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            {{- if $p.secretName }}
            - { name: POD_PILOTFISH_SECRETS, value: /etc/pilotfish/secret }
            {{- end }}
            {{- with $p.postgresSecret }}
            - name: DOCUMENTS_URL
              valueFrom: { secretKeyRef: { name: {{ quote . }}, key: url } }
            {{- end }}
            {{- with $rooms.secret }}
            - name: ROOM_SECRET
              valueFrom: { secretKeyRef: { name: {{ quote . }}, key: secret } }
            {{- end }}
            {{- include "pilotfish.extraEnv" (list $pod "POD_NAME" "POD_NAMESPACE" "POD_IP") | nindent 12 }}
          ports:
            - { name: health, containerPort: 15021 }
            {{- range list "gossip" "consensus" "documents" }}
            - { name: {{ . }}, containerPort: {{ include "pilotfish.port" (list $ .) }} }
            {{- end }}
            {{- if $rooms.secret }}
            - { name: rooms, containerPort: 15031 }
            {{- end }}
            {{- if (.Values.database).shared }}
            - { name: sql, containerPort: 15432 }
            {{- end }}
            {{- if (.Values.cells).name }}
            - { name: cells, containerPort: {{ include "pilotfish.port" (list . "cells") }} }
            {{- end }}
          readinessProbe:
            httpGet: { path: /readyz, port: health }
            periodSeconds: 2
            timeoutSeconds: 3
          {{- include "pilotfish.healthProbes" "{ path: /healthz, port: health }" | nindent 10 }}
          resources: {{- toYaml ($p.resources | default dict) | nindent 12 }}
          securityContext: {{- toYaml $pod.containerSecurityContext | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/pilotfish/config, readOnly: true }
            - { name: keys, mountPath: /etc/pilotfish/keys, readOnly: true }
            {{- if $p.postgresSecret }}
            - { name: documents, mountPath: /etc/pilotfish/documents, readOnly: true }
            {{- end }}
            {{- if or (not $p.postgresSecret) (.Values.access).audit }}
            - { name: data, mountPath: /var/lib/pilotfish }
            {{- end }}
            {{- if $p.secretName }}
            - { name: secret, mountPath: /etc/pilotfish/secret, readOnly: true }
            {{- end }}
            {{- if (.Values.cells).name }}
            - { name: cells, mountPath: /etc/pilotfish/cells, readOnly: true }
            {{- end }}
            {{- include "pilotfish.identityMounts" . | nindent 12 }}
            {{- include "pilotfish.entries" $pod.extraVolumeMounts | nindent 12 }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: keys
          secret: { secretName: {{ include "pilotfish.keysSecret" . }}, defaultMode: 0440 }
        {{- with $p.postgresSecret }}
        - name: documents
          secret: { secretName: {{ quote . }}, items: [{ key: url, path: url }], defaultMode: 0440 }
        {{- end }}
        {{- if and (not $hasClaim) (.Values.access).audit }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- with $p.secretName }}
        - name: secret
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- if (.Values.cells).name }}
        - name: cells
          secret: { secretName: {{ quote .Values.cells.keysSecret }}, defaultMode: 0440 }
        {{- end }}
        {{- include "pilotfish.identityVolumes" . | nindent 8 }}
        {{- include "pilotfish.entries" $pod.extraVolumes | nindent 8 }}
  {{- if $hasClaim }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with ($p.persistence).storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ ($p.persistence).size | default "4Gi" }} } }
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
  selector:
    matchLabels: {{- include "pilotfish.selector" (list . "data") | nindent 6 }}
{{- end }}
