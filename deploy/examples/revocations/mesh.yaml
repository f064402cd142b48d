# The keys below revoked/ have a source. Until it has replaced them, they are unknown instead of absent.
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {name: mesh}
spec:
  values: {sources: ["revoked/*"]}
  sidecar:
    values: {read: ["revoked/*"], write: ["revoked/*"]}
