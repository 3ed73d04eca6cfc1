# Written by charts/document.py from values.schema.json: change that.
# In place of the chart's name in the names of objects.
nameOverride: ""
# The image of agents, injector and coordinator.
image:
  # Where it is: what nodes can pull.
  repository: "pilotfish"
  # The chart's `appVersion` where empty.
  tag: ""
  # Wins over the tag: `sha256:…`.
  digest: ""
  # As in a container; the cluster's own choice where empty.
  pullPolicy: ""
# For the chart's own pods, such as `[{name: registry}]`. Pods with an agent need their own.
imagePullSecrets: []
# The cluster's version, such as `1.33`, where it cannot be asked (`helm template`). It decides whether agents are native
# sidecars.
kubernetesVersion: ""
# Of this cluster, as the fleet calls it. Agents prefer what is in their own.
region: ""
# What pods have addresses of.
ipFamilies: ["ipv4"]
# The webhook that puts agents into pods.
injector:
  # Whether it is there.
  enabled: true
  # How many.
  replicas: 2
  # What becomes of pods while no injector answers: `Ignore` makes them without an agent, `Fail` does not make them.
  failurePolicy: "Ignore"
  # What becomes of a pod with wrong annotations: `refuse`, with the reason, or `admit` without an agent.
  onProblem: "refuse"
  # How long the API server waits for an answer.
  timeoutSeconds: 5
  # Never asked for, whatever their labels say; the release's own is not either.
  excludedNamespaces: ["kube-system", "kube-public", "kube-node-lease"]
  # What holds where a pod's annotations say nothing: fields of
  # [SidecarConfig](../../docs/reference/configuration.md#sidecarconfig), such as `{mode: transparent, cache_size:
  # 128MiB}`.
  defaults: {}
  # The [configuration](../../docs/reference/configuration.md) of agents whose pods name no ConfigMap. No secrets: it goes
  # into an annotation.
  agentConfig: {"egress": {"unmatched": "pass"}}
  # Of its container.
  resources: {"requests": {"cpu": "50m", "memory": "96Mi"}, "limits": {"cpu": "1", "memory": "256Mi"}}
  # A HorizontalPodAutoscaler for it.
  autoscaling:
    # Whether there is one; `replicas` is then not used.
    enabled: false
    # Fewest replicas.
    min: 2
    # Most replicas.
    max: 6
    # Percent of the requested CPU that is aimed at, of this container alone.
    cpuUtilization: 70
  # Labels of the nodes that its pods may be on.
  nodeSelector: {}
  # Taints that its pods stand.
  tolerations: []
  # As in a pod.
  affinity: {}
  # As in a pod.
  priorityClassName: ""
  # Added to its pods.
  podAnnotations: {}
# Service discovery, Service annotations and HTTPRoutes, served by the injector.
discovery:
  # Balance each request over a Service's pods. Lets the injector read Services, EndpointSlices, Pods, Nodes and
  # HTTPRoutes in all namespaces.
  enabled: true
# mTLS between sidecars, with SPIFFE identities from ServiceAccounts.
mtls:
  # `disabled`, `permissive` (plaintext is accepted too) or `strict`. Applies to new pods. `strict` implies
  # `injector.failurePolicy: Fail`, so that no pod starts unprotected.
  mode: "disabled"
  # The host part of SPIFFE IDs. Do not change it while pods run.
  trustDomain: "cluster.local"
  # Lifetime of workload certificates. Traffic survives an issuer outage of two thirds of it.
  certificateLifetime: "24h"
  # Raise it to rotate the CA now. It also rotates by itself every six months.
  caGeneration: 0
# [Sharded PostgreSQL](../../docs/guides/postgresql.md), served on each injected pod's loopback.
database:
  # The `database` section for agents and coordinators, such as `shards` and `tables`. It must contain no passwords.
  config: {}
  # A Secret whose `password` key belongs to the user in the shard URLs. Only coordinators receive it.
  passwordSecret: ""
# Where the injector's certificate comes from.
certificates:
  # `job`: the chart's own, at installation and by schedule. `cert-manager`: a Certificate. `existing`: a Secret that you
  # keep.
  from: "job"
  # Name of the Secret with `tls.crt` and `tls.key`; its own name where empty.
  existingSecret: ""
  # existing: whose certificates the API server believes, PEM in base64.
  caBundle: ""
  # cert-manager: the issuer, such as `{kind: ClusterIssuer, name: internal}`; an authority of the chart's own where
  # empty.
  issuerRef: {}
  # job: when it looks whether the certificate is to be renewed, which happens a month before its end.
  schedule: "17 3 * * 1"
# What agents report to, and what decides for them.
coordinator:
  # Whether it is there. Agents then know each other and report to it.
  enabled: false
  # How many: 1, 3 or 5 where they keep the state themselves.
  replicas: 3
  # What it keeps, and where: [CoordinatorStore](../../docs/reference/configuration.md#coordinatorstore). `group`: on the
  # replicas' own volumes. `etcd`: `{kind: etcd, endpoints: ["http://etcd:2379"]}`.
  store: {"kind": "group"}
  # A volume for each replica.
  persistence:
    # Without it, a replica that is made anew has to be let in anew, and a majority made anew has lost the state.
    enabled: true
    # Of each.
    size: "4Gi"
    # The cluster's default where empty.
    storageClass: ""
  # Who may use its API: what `pilotfish coordinator --new-token` prints, such as `[{name: ops, role: admin, sha256: …}]`.
  tokens: []
  # The role of those without a token.
  anonymous: ""
  # A Secret whose files it finds in `/etc/pilotfish/secret`: what `store` and `config` name, such as an etcd's
  # `authorities`, `certificate`, `key` and `password_file`.
  secretName: ""
  # HTTPS for its API.
  tls:
    # Secret with `tls.crt` and `tls.key`; plain HTTP where empty.
    secretName: ""
  # What it needs to size what runs in the cluster.
  scaling:
    # Where it may read and set the replicas of Deployments and StatefulSets.
    namespaces: []
    # Its recommendations for HorizontalPodAutoscalers, as `external.metrics.k8s.io`. A cluster can have one server of
    # them.
    externalMetrics:
      # Serve them, with a certificate that the chart issues and renews.
      enabled: false
      # Serve them with your own Secret instead: `tls.crt` and `tls.key` for the Service's name (`….svc`), and as `ca.crt`
      # the `requestheader-client-ca-file` of the ConfigMap `extension-apiserver-authentication` in `kube-system`.
      secretName: ""
      # With `secretName`: the certificate's CA, as PEM in base64. If empty, the API server does not verify it.
      caBundle: ""
      # Common names of those clients that are served: `requestheader-allowed-names` of the same ConfigMap.
      clientNames: ["front-proxy-client"]
    # Whether it is an external scaler for KEDA, at port 15444 of its Service. The image has to be built with `--build-arg
    # EXTRAS=[keda]`.
    keda: false
  # Put over what the chart writes into its [configuration](../../docs/reference/configuration.md).
  config: {}
  # Of its container.
  resources: {"requests": {"cpu": "100m", "memory": "192Mi"}, "limits": {"cpu": "2", "memory": "1Gi"}}
  # A HorizontalPodAutoscaler for it; with `store.kind: etcd` alone.
  autoscaling:
    # Whether there is one; `replicas` is then not used.
    enabled: false
    # Fewest replicas.
    min: 2
    # Most replicas.
    max: 5
    # Percent of the requested CPU that is aimed at, of this container alone.
    cpuUtilization: 70
  # Labels of the nodes that its pods may be on.
  nodeSelector: {}
  # Taints that its pods stand.
  tolerations: []
  # As in a pod.
  affinity: {}
  # As in a pod.
  priorityClassName: ""
  # Added to its pods.
  podAnnotations: {}
  # Permissions for replacing pods that are predicted to fail.
  recovery:
    # Where it may read and evict pods. Also set `coordinator.recovery.mode: evict` in `config`.
    namespaces: []
# What agents and coordinators have in common, where there is a coordinator.
fleet:
  # Whoever has another is not heard.
  name: "pilotfish"
  # Where pods with agents are: the Secret with the fleet's keys is put there too.
  namespaces: []
  # The keys, base64 of 32 octets each; the first seals, all open. Made at installation where empty, which needs `helm
  # install` and not `helm template`.
  keyring: []
  # A Secret of yours with `keyring.json`, in the release's namespace and in those of the agents.
  existingSecret: ""
# Scheduled [backups](../../docs/operations/backup.md) of the coordinator and its consensus group.
backup:
  # Create the CronJob.
  enabled: false
  # Its cron schedule.
  schedule: "7 * * * *"
  # Number of backups to keep.
  keep: 48
  # The PersistentVolumeClaim that receives the files.
  existingClaim: ""
  # A Secret whose `token` key is an admin token from `coordinator.tokens`.
  tokenSecret: ""
  # A Secret whose `ca.crt` verifies the coordinator's HTTPS certificate. Empty uses the system's CAs.
  caSecret: ""
  # Resources of the backup container.
  resources: {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"cpu": "1", "memory": "128Mi"}}
  # Renders a Job that restores this file from the claim. Set it only with `helm template`.
  restoreFile: ""
# Who may reach the chart's pods.
networkPolicy:
  # Whether there are NetworkPolicies.
  enabled: true
  # Who may reach the coordinator's API beside its own replicas, as under `from` in a NetworkPolicy. `kubectl
  # port-forward` always may.
  apiFrom: []
# For the Prometheus operator and Grafana.
monitoring:
  # ServiceMonitors for injector and coordinator, a PodMonitor for all agents.
  monitors: false
  # Between two scrapes.
  interval: "15s"
  # A PrometheusRule for each file in `files/rules`.
  rules: false
  # A ConfigMap for each file in `files/dashboards`.
  dashboards: false
  # Of monitors and rules, where the operator selects by label.
  labels: {}
  # By which Grafana's sidecar finds dashboards.
  dashboardLabels: {"grafana_dashboard": "1"}
# For charts that have this one as a part; not used.
global: {}
