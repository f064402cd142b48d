apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: one
spec:
  replicas: 1
  readiness:
    minPeers: 3
