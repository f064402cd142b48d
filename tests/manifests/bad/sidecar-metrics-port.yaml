# names: spec.sidecar.metricsPort
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  sidecar: {publish: ["*"], metricsPort: 9580}
