# Number of operator pods. One is the leader and does all the work. Another takes over at once when the
# leader is stopped, and within 20 seconds when it crashes. With more than one replica, the chart also
# creates a PodDisruptionBudget.
replicas: 2

# The namespaces of meshes and their applications. They must exist. The operator gets a Role in each, and can do nothing in
# others. Recommended for production. If the list is empty, it manages all namespaces, with a ClusterRole.
namespaces: []

# The operator's image. Without tag and digest, the tag is the chart's appVersion. A tag may end with
# `@sha256:…`. A digest overrides the tag.
image:
  repository: registry.invalid/rustyonions/overlay-operator
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent

# The daemons' image, for OverlayNodes that do not set spec.image. A change restarts their daemons pod by pod, in
# upgrades.maxConcurrent meshes at a time.
daemonImage:
  repository: registry.invalid/rustyonions/overlay-daemon
  tag: ""
  digest: ""
  # For OverlayNodes that do not set spec.image.pullPolicy. If it is empty, the kubelet decides.
  pullPolicy: ""

upgrades:
  # How many meshes change to a new daemonImage at the same time. The next one begins when one is ready again.
  maxConcurrent: 1

# Secrets with credentials for the registry of the operator's image, each as NAME or `{name: NAME}`. Daemons use
# spec.imagePullSecrets of their OverlayNode.
imagePullSecrets: []

# The SPIFFE trust domain of all certificates. Choose it before the first installation: daemons with
# different trust domains reject each other. See docs/keys.md#change-the-trust-domain in the chart.
trustDomain: overlay.local

# How long a rotation of the keys waits for a new key to reach every pod, before that key begins to sign. Kubelets need up
# to two minutes. Raise it if you copy Secrets out of the cluster.
trustPropagation: 5m

crd:
  # Install the CustomResourceDefinition of OverlayNode. `helm uninstall` keeps it, so that no OverlayNode
  # is deleted. Set it to false if you install it yourself with `kubectl apply -f crds/` in the repository.
  install: true

injection:
  # Let the cluster add the sidecar to new pods with the label overlay.rustyonions.io/sidecar. Needs Kubernetes 1.36;
  # older clusters get no policy, and `overlay-operator inject` adds it to manifests instead. To turn it off in a hurry,
  # or in one namespace only, see docs/troubleshooting.md#turn-injection-off in the chart.
  enabled: true
  # Where the cluster adds sidecars, refuse pods that have the label but get none, because their OverlayNode is missing
  # or hasn't started yet. Their controllers try again. With false, such pods run without a sidecar for good.
  required: true
  # The namespaces of meshes that pods of other namespaces use: for a pod in shop and a mesh in infra, list infra. If it is
  # empty, the value `namespaces` applies. If that is empty too, pods get sidecars only for a mesh in their own namespace.
  meshNamespaces: []

serviceAccount:
  # Create the operator's ServiceAccount.
  create: true
  # Default: the release's full name. Required if create is false.
  name: ""
  # Annotations of the ServiceAccount.
  annotations: {}

rbac:
  # Create the operator's roles and role bindings.
  create: true
  # Also let users with the role view, edit or admin read OverlayNodes, and those with edit or admin change
  # them.
  aggregateClusterRoles: true
  # Create an admission policy that lets the operator write only its own objects. Needs Kubernetes 1.30.
  ownObjectsOnly: true

networkPolicy:
  # Let only Prometheus connect to the operator. For the daemons, set spec.networkPolicy of their OverlayNode.
  enabled: false
  # Where Prometheus runs, as in `from` of a NetworkPolicy. Default: the pods labelled app.kubernetes.io/name: prometheus in
  # the namespace monitoring. If the list is empty, nobody can connect.
  monitoring:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
      podSelector: { matchLabels: { app.kubernetes.io/name: prometheus } }

logging:
  # error, warn, info, debug or trace
  level: info
  # JSON or Text
  format: JSON

# Port of the operator's HTTP server: /metrics, /healthz, /readyz and /version.
port: 8080

metrics:
  service:
    # Create a Service for /metrics. It is always created if monitoring.enabled is true.
    create: true

# Resources for the Prometheus operator: PodMonitors for daemons and sidecars, and a
# ServiceMonitor for the operator. They need the CRDs of monitoring.coreos.com/v1.
monitoring:
  enabled: false
  # Labels by which your Prometheus selects monitors and rules, such as `release: kube-prometheus-stack`.
  labels: {}
  # Where Prometheus looks for daemons and sidecars. If the list is empty, Prometheus looks for sidecars in the namespaces
  # that the operator manages, and for daemons everywhere. With perNamespace, it looks for both only in the managed ones.
  namespaces: []
  # Create monitors and alerts in each of monitoring.namespaces: true, false, or auto, which means true on OpenShift. See
  # docs/monitoring.md#monitors-in-each-namespace in the chart.
  perNamespace: auto
  # Scrape interval, such as 30s. Default: that of your Prometheus.
  interval: ""
  alerts:
    # With monitoring.enabled, create a PrometheusRule with the alerts of RUNBOOK.md.
    enabled: true
    # Names of alerts to leave out.
    disabled: []
    # Labels of every alert, by which Alertmanager routes it.
    labels: {}
    # Where your people can read RUNBOOK.md. Each alert then links to its section.
    runbookUrl: ""
  dashboard:
    # With monitoring.enabled, create a ConfigMap with a Grafana dashboard.
    enabled: true
    # The label, with the value 1, by which Grafana's sidecar finds it.
    label: grafana_dashboard

# Resources of the operator's container.
resources:
  requests:
    cpu: 10m
    memory: 32Mi
  limits:
    memory: 256Mi

# Names of the chart's objects.
nameOverride: ""
fullnameOverride: ""

# Settings of the operator's pods.
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Default: prefer different zones and nodes for the replicas.
affinity: {}
