# names: spec.auth.clients[0].lifetime
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  auth: {clients: [{name: a, lifetime: 8761h, publish: [a]}]}
