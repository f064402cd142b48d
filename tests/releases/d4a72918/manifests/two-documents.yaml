apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: first
spec:
  replicas: 1
---
# The second.
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: second
spec:
  tls:
    keyExchange: Classical
