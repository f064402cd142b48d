# names: configMaps
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  values:
    sources: ["lists/revoked/*"]
    configMaps: [{name: a, keys: "lists/*"}]
