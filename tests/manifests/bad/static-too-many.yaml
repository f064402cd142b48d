# names: spec.peers.static
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  replicas: 64
  gossip: {fanout: 63}
  peers:
    static:
      - {name: far, address: "far.example:9500"}
      - {name: near, address: "near.example:9500"}
