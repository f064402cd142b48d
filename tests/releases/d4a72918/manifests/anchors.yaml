apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: anchors
spec:
  limits:
    timeouts:
      read: &timeout 4s
      write: *timeout
