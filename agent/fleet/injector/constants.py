"""Annotation names, paths and ports shared by all injected pods."""

from typing import Final

PREFIX: Final = "pilotfish.io/"
INJECT: Final = PREFIX + "inject"
"""``false`` on a pod disables injection. ``enabled`` as a namespace label enables it for the namespace's pods."""
ENFORCE: Final = PREFIX + "enforce"
"""On a Namespace: the settings that its pods cannot lower."""
ALLOW_CALLERS: Final = PREFIX + "allow-callers"
EXCLUDE_INBOUND_PORTS: Final = PREFIX + "exclude-inbound-ports"
"""The injector adds the agent's own ports to it, because service discovery reads it."""
INJECTED: Final = PREFIX + "injected"
"""Written by the injector. The annotation holds the agent's version; the label is ``true``, for monitor and policy selectors."""
MTLS: Final = PREFIX + "mtls"
"""As a label, written by the injector: ``true`` if the pod accepts mTLS."""
METRICS: Final = PREFIX + "metrics"
"""As a label, written by the injector: ``true`` if the agent serves the application's metrics."""
AGENT_CONFIG: Final = PREFIX + "agent-config"
"""Written by the injector: the agent's configuration, which the pod sees as a file."""
REDIRECT_RULES: Final = PREFIX + "redirect-rules"
"""Written by the injector: the rules that the node plugin adds when the pod's network is created."""
SAVED_ANNOTATIONS: Final = "POD_PILOTFISH_ANNOTATIONS"
"""A variable of the agent's container. It survives `kubectl debug --copy-to`, which strips the pod's annotations."""
RECORD: Final = "POD_PILOTFISH_RECORD"
"""A variable of the agent's container: the settings with which the pod was injected."""

DISCOVERY: Final = PREFIX + "discovery"
POLICY: Final = PREFIX + "policy"
MODEL_API: Final = PREFIX + "model-api"
CACHE: Final = PREFIX + "cache"
TIMEOUT: Final = PREFIX + "timeout"
RETRIES: Final = PREFIX + "retries"
SHARD_KEY: Final = PREFIX + "shard-key"
SHARD_MODE: Final = PREFIX + "shard-mode"
SHARD_SET: Final = PREFIX + "shard-set"
SCALING: Final = PREFIX + "scaling"
CANARY: Final = PREFIX + "canary"
CANARY_POLICY: Final = PREFIX + "canary-policy"
TRAFFIC_ANNOTATIONS: Final = (CACHE, TIMEOUT, RETRIES, POLICY, MODEL_API)
SHARD_ANNOTATIONS: Final = (SHARD_KEY, SHARD_MODE, SHARD_SET)
SERVICE_ANNOTATIONS: Final = (*TRAFFIC_ANNOTATIONS, DISCOVERY, *SHARD_ANNOTATIONS, SCALING, CANARY, CANARY_POLICY)

MIRROR: Final = "kubernetes.io/config.mirror"
EXPENDABLE: Final = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
"""Lists volumes that do not stop the cluster autoscaler from draining a node. Any other `emptyDir` does."""

AGENT: Final = "pilotfish"
REDIRECT: Final = "pilotfish-redirect"
CONFIG_VOLUME: Final = "pilotfish-config"
SECRET_VOLUME: Final = "pilotfish-secret"
DATA_VOLUME: Final = "pilotfish-data"
TOKEN_VOLUME: Final = "pilotfish-token"
VOLUMES: Final = (CONFIG_VOLUME, SECRET_VOLUME, DATA_VOLUME, TOKEN_VOLUME)
CONFIG_FOLDER: Final = "/etc/pilotfish"
CONFIG_FILE: Final = "pilotfish.yaml"
SECRET_FOLDER: Final = "/etc/pilotfish-secret"
TOKEN_FOLDER: Final = "/var/run/secrets/pilotfish"
TOKEN_AUDIENCE: Final = "pilotfish"
DATA_FOLDER: Final = "/var/lib/pilotfish"

EGRESS_PORT: Final = 15001
TRANSPARENT_PORT: Final = 15002
INGRESS_PORT: Final = 15006
ADMIN_PORT: Final = 15020
HEALTH_PORT: Final = 15021
PROBE_PORT: Final = 15022
"""The agent runs the pod's declared probes for callers of this port, and refuses everything else."""
API_PORT: Final = 15030
OWN_PORTS: Final = frozenset({EGRESS_PORT, TRANSPARENT_PORT, INGRESS_PORT, ADMIN_PORT, HEALTH_PORT, PROBE_PORT, API_PORT})
