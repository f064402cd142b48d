apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: everything
  labels:
    app.kubernetes.io/part-of: overlay
spec:
  profile: Macronode
  amnesia: false
  replicas: 5
  image:
    repository: registry.example.org:5000/mesh/overlay-daemon
    tag: v1.2.3
    digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
    pullPolicy: IfNotPresent
  imagePullSecrets:
    - name: registry
  transports:
    tcp:
      port: 9501
  tls:
    keyExchange: PreferHybrid
  auth:
    tenants: ["0", 01234567-89ab-cdef-0123-456789abcdef, 01ARZ3NDEKTSV4RRFFQ69G5FAV, "00000000000000000000000000000001"]
    clients:
      - {name: collector, publish: ["log.*"], subscribe: [news]}
      - {name: "0", subscribe: ["*"]}
  sidecar:
    publish: ["orders.*", "é/1"]
    subscribe: ["*"]
    port: 9999
    octetStream: Base64
    resources:
      requests: {cpu: 5m}
      limits: {memory: 32Mi}
  limits:
    maxSessions: 2000
    maxHandshakesInFlight: 100
    maxPending: 1000
    memory: 256Mi
    inflight: 1000
    requestsPerSecond: 2000
    perPeerInflight: 1000
    perPeerRequestsPerSecond: 100
    decompressionRatio: 8
    timeouts:
      handshake: 1.5s
      read: 10s
      write: 500ms
      idle: 1h
  gossip:
    fanout: 4
    laneDepthFrames: 512
    burstFrames: 64
    dedupe:
      window: 1m30s
      entries: 100000
  readiness:
    minPeers: 2
    peerLossGrace: 0s
    shedAtPercent: 70
    unreadyAtPercent: 70
    recoverAtPercent: 0
  drain:
    delay: 0s
    timeout: 10m
  logging:
    level: debug
    format: Text
  resources:
    requests: {cpu: 1, memory: 64Mi}
    limits: {memory: "268435456"}
  nodeSelector:
    kubernetes.io/os: linux
  tolerations:
    - key: dedicated
      operator: Equal
      value: overlay
      effect: NoSchedule
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {overlay.rustyonions.io/name: everything}
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: DoNotSchedule
  priorityClassName: system-cluster-critical
  podMetadata:
    labels: {team: messaging}
    annotations: {example.com/note: "the daemons, of everything"}
  podOverrides:
    spec:
      runtimeClassName: kata
      containers:
        - name: overlay-daemon
          env: [{name: TZ, value: UTC}]
