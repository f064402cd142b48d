apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: narrow
spec:
  limits:
    inflight: 8
    requestsPerSecond: 10
