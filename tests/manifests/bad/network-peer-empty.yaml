# names: spec.networkPolicy.clients[0]
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  networkPolicy: {clients: [{}]}
