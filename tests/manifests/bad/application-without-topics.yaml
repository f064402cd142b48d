# names: spec.sidecar.applications[0]
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  sidecar: {applications: [{serviceAccount: cart}]}
