apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  values:
    configMaps:
      - {name: haproxy, key: conf/haproxy, rollout: {steps: [1, 3, 5%, 50%], observe: 2m}}
      - {name: maps, key: conf/maps, rollout: {}}
  sidecar:
    applications:
      - serviceAccount: haproxy
        files: [{key: conf/haproxy, signal: {name: USR2, process: haproxy, user: 99}}, {key: conf/maps}]
