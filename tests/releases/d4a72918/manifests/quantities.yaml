apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: quantities
spec:
  limits:
    memory: 128M
  resources:
    requests: {cpu: 0.5, memory: 1.5Gi, ephemeral-storage: 1e9}
    limits: {cpu: 2, memory: 2147483648, example.com/gpu: "1"}
