apiVersion: v2
name: pilotfish
description: The Pilotfish sidecar injector and optional coordinator.
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.30.0-0"
keywords: [sidecar, cache, proxy, service mesh]
