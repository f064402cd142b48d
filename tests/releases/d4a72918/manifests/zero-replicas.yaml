apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: asleep
spec:
  replicas: 0
