# A mesh of three small daemons. Each is a peer of the other two.
#
#   in a cluster:     kubectl apply -f deploy/examples/mesh.yaml
#   on this machine:  overlay-operator local deploy/examples/mesh.yaml
#
# All fields of spec are optional. These are the defaults, except for sidecar and minPeers.
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  # Micronode is small and never writes to a disk. Macronode is large.
  profile: Micronode
  amnesia: true
  replicas: 3

  # Accept only sessions with the post-quantum key exchange X25519MLKEM768.
  tls:
    keyExchange: RequireHybrid

  # Applications in pods with the label overlay.rustyonions.io/sidecar: mesh may publish and subscribe to all topics,
  # get and put objects, and read all values. They may write the keys that the manual's examples use, and their
  # followers may report. With "*" in write, they could also change the files of other applications.
  sidecar:
    publish: ["*"]
    subscribe: ["*"]
    objects: [get, put]
    values:
      read: ["*"]
      write: ["flags/*", "bundles/*", "edge/*", "models/*", "revoked/*", ".overlay/reports/default/*"]

  # Limits of each daemon. Requests over a limit are rejected with 429 and a time to retry.
  limits:
    inflight: 512
    requestsPerSecond: 500

  # Each daemon has at most 6 peers. In a larger mesh, messages reach the others over several hops.
  gossip:
    fanout: 6

  # A daemon is ready only while it is connected to at least one peer. It rejects publishing at 80 percent
  # utilization, becomes unready at 90, and recovers below 60.
  readiness:
    minPeers: 1
    shedAtPercent: 80
    unreadyAtPercent: 90
    recoverAtPercent: 60
