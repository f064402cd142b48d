apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: a23456789-123456789-123456789-123456789-12345678
spec: {}
