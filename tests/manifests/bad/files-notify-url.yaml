# names: files[0].notify.path
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  sidecar:
    applications:
      - serviceAccount: app
        files: [{key: a, mountPath: /a, notify: {port: 80, path: "http://a/"}}]
