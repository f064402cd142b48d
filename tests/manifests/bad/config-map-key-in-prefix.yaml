# names: spec.values.configMaps
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  values:
    configMaps: [{name: a, keys: "conf/*"}, {name: b, key: conf/b}]
