apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: with-status
  creationTimestamp: null
spec:
  replicas: 2
status: {}
