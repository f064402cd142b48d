# names: files[0].mountPath
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  sidecar:
    applications:
      - serviceAccount: app
        files: [{key: a, mountPath: etc/a}]
