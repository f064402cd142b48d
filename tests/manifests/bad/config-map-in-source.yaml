# names: configMaps
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  values:
    sources: ["revoked/*"]
    configMaps: [{name: a, key: revoked/a}]
