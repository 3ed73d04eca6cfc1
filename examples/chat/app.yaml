# An application before Pilotfish: `chat` serves rooms, and `web` calls it for 12 simulated users.
apiVersion: apps/v1
kind: Deployment
metadata: { name: chat }
spec:
  replicas: 2
  selector: { matchLabels: { app: chat } }
  template:
    metadata:
      labels: { app: chat }
    spec:
      containers:
        - name: chat
          image: registry.example/chat:1
          env: [{ name: VERSION, value: "1" }]
          ports: [{ name: http, containerPort: 8080 }]
          readinessProbe: { httpGet: { path: /characters, port: http }, periodSeconds: 2 }
          resources: { requests: { cpu: 50m, memory: 64Mi } }
---
apiVersion: v1
kind: Service
metadata: { name: chat }
spec:
  selector: { app: chat }
  ports: [{ port: 80, targetPort: http }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata:
      labels: { app: web }
    spec:
      containers:
        - name: web
          image: registry.example/chat:1
          command: [python, users.py]
          resources: { requests: { cpu: 50m, memory: 64Mi } }
