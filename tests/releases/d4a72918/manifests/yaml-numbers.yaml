apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: numbers
spec:
  replicas: 3.0
  limits:
    inflight: 0x200
    maxSessions: 1e3
