# The mesh of `tests/bench calls`. No cap holds a client back.
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {name: calls}
spec:
  replicas: 3
  profile: Macronode
  readiness: {minPeers: 2}
  limits:
    {requestsPerSecond: 1000000, perPeerRequestsPerSecond: 1000000, inflight: 10000, perPeerInflight: 1000, memory: 4Gi}
  gossip: {burstFrames: 65536}
  cache: {memory: 2Gi}
  values: {memory: 256Mi}
  sidecar:
    applications:
      - {serviceAccount: caller, publish: ["*"], values: {read: ["*"], write: ["*"]}}
      - {serviceAccount: subscriber-1, subscribe: ["*"]}
      - {serviceAccount: subscriber-2, subscribe: ["*"]}
      - {serviceAccount: subscriber-3, subscribe: ["*"]}
      - {serviceAccount: subscriber-4, subscribe: ["*"]}
      - {serviceAccount: subscriber-5, subscribe: ["*"]}
      - {serviceAccount: subscriber-6, subscribe: ["*"]}
      - {serviceAccount: subscriber-7, subscribe: ["*"]}
      - {serviceAccount: subscriber-8, subscribe: ["*"]}
