apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: wide
spec:
  replicas: 1000
  readiness:
    minPeers: 500
