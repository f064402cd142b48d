apiVersion: v2
name: overlay-operator
description: Runs gossip meshes with authenticated, post-quantum sessions, which carry messages, values and files to every pod
type: application
version: 0.13.0
appVersion: 0.13.0
kubeVersion: ">=1.29.0-0"
keywords: [mesh, gossip, pubsub, post-quantum, operator, feature-flags, configmap, reload, canary]
annotations:
  artifacthub.io/license: MIT OR Apache-2.0
  overlay.rustyonions.io/unpublished-registry: registry.invalid/rustyonions
