apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {name: mesh}
spec:
  profile: Macronode
  amnesia: false
  replicas: 1
  values: {sources: ["revoked/*"]}
  sidecar: {values: {read: ["*"], write: ["*"]}}
