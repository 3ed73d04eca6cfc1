# Version 3 of `chat`, beside it. It differs in its name, labels and `pilotfish.io/service`, and needs no Service.
apiVersion: apps/v1
kind: Deployment
metadata: { name: chat-canary }
spec:
  replicas: 2
  selector: { matchLabels: { app: chat-canary } }
  template:
    metadata:
      labels: { app: chat-canary }
      annotations: { pilotfish.io/config: chat-agent, pilotfish.io/inbound-port: "8080", pilotfish.io/service: chat-canary }
    spec:
      containers:
        - name: chat
          image: registry.example/chat:1
          env: [{ name: VERSION, value: "3" }]
          ports: [{ name: http, containerPort: 8080 }]
          readinessProbe: { httpGet: { path: /characters, port: http }, periodSeconds: 2 }
          resources: { requests: { cpu: 50m, memory: 64Mi } }
