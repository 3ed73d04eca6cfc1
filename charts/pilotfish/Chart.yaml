apiVersion: v2
name: pilotfish
description: Agents beside the applications of a cluster, put there by a webhook, and a coordinator for them.
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
keywords: [sidecar, cache, proxy, service mesh]
