apiVersion: v2
name: overlay-operator
description: Runs meshes of overlay-daemon on Kubernetes, from OverlayNode resources
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.29.0-0"
keywords: [pubsub, mesh, gossip, post-quantum, operator]
annotations:
  artifacthub.io/license: MIT OR Apache-2.0
