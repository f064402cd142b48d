# names: files[0].key
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  sidecar:
    applications:
      - serviceAccount: app
        files: [{key: "flags/*", mountPath: /a}]
