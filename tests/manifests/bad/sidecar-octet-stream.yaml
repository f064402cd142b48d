# names: spec.sidecar.octetStream
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  sidecar: {publish: ["*"], octetStream: Hex}
