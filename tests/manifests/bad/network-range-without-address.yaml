# names: spec.networkPolicy.clients[0].cidr
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  networkPolicy: {clients: [{cidr: 392.0.2.0/24}]}
