apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: yaml
spec:
  amnesia: yes
  limits: &caps {inflight: 100}
