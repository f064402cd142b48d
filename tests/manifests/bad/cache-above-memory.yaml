# names: spec.cache.memory
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  cache: {memory: 97Mi}
