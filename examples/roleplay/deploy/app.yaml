# The role-play app, the same in every region. Replace registry.example with your registry.
apiVersion: v1
kind: Namespace
metadata:
  name: tavern
  labels: { pilotfish.io/inject: enabled }
---
# The app's identity, to which values.yaml grants access.
apiVersion: v1
kind: ServiceAccount
metadata: { name: roleplay, namespace: tavern }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: roleplay, namespace: tavern }
spec:
  selector: { matchLabels: { app: roleplay } }
  template:
    metadata:
      labels: { app: roleplay }
    spec:
      serviceAccountName: roleplay
      containers:
        - name: roleplay
          image: registry.example/roleplay:tutorial
          imagePullPolicy: Always # the tag moves with each build
          ports: [{ name: http, containerPort: 8080 }]
          readinessProbe: { httpGet: { path: /, port: http }, periodSeconds: 2 }
          resources: { requests: { cpu: 50m, memory: 96Mi }, limits: { memory: 256Mi } }
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
---
apiVersion: v1
kind: Service
metadata: { name: roleplay, namespace: tavern }
spec:
  selector: { app: roleplay }
  ports: [{ name: http, port: 80, targetPort: http }]
