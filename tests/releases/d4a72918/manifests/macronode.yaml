apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: macronode
spec:
  profile: Macronode
  amnesia: false
  limits:
    inflight: 1000000
    requestsPerSecond: 10000000
