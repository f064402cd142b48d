# names: spec.service.annotations
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  service: {annotations: {overlay.rustyonions.io/applied: x}}
