apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: shop
spec:
  sidecar:
    applications:
      - {serviceAccount: cart.v2, publish: ["orders.*"], requestsPerSecond: 100}
      - {serviceAccount: audit, namespace: billing, subscribe: ["*"], octetStream: Text}
  networkPolicy:
    clients: [{cidr: "2001:db8::/32"}, {namespace: edge}]
    monitoring: [{podLabels: {app: agent}}]
