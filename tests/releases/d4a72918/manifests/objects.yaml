apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: objects
spec:
  profile: Macronode
  amnesia: false
  limits: {memory: 2Gi}
  cache: {memory: 1.5Gi, ttl: 1h, maxObjectSize: 999Gi, rate: 20M}
  storage: {size: 20Gi, storageClassName: fast.local}
  sidecar: {objects: [get]}
  auth:
    clients: [{name: trainer, objects: [put]}]
