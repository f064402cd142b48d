# names: spec.cache.rate
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  cache: {rate: 20MB/s}
