apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: nulls
  labels:
spec:
  replicas:
  limits:
  gossip:
    dedupe:
  image:
  nodeSelector:
    zone:
