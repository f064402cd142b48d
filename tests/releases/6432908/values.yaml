# Operators at once. One leads, by a Lease, and the others take over: at once when it is told to stop,
# within 20 seconds when it is lost. With more than one there is a PodDisruptionBudget.
replicas: 2

# The operator's image. A digest goes before the tag; without either the tag is the chart's appVersion.
image:
  repository: ghcr.io/rustyonions/overlay-operator
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent

# The daemon's image, for every OverlayNode that sets no spec.image of its own.
daemonImage:
  repository: ghcr.io/rustyonions/overlay-daemon
  tag: ""
  digest: ""
  # For OverlayNodes without spec.image.pullPolicy; the kubelet's own default, unless set.
  pullPolicy: ""

imagePullSecrets: []

# The SPIFFE trust domain of the whole installation, chosen once: daemons with the old and the new
# one do not speak with each other, and running pods keep theirs until they are replaced. Replace all
# of a mesh at once (kubectl delete pod -n NAMESPACE -l overlay.rustyonions.io/name=NAME): a rolling
# restart does not get past its first pod where readiness.minPeers is above 0. Tokens minted before
# name the old one.
trustDomain: overlay.local

crd:
  # Install the OverlayNode CRD with the chart. It is kept when the chart is uninstalled, and with it
  # every OverlayNode. Installing again as the same release in the same namespace goes on with them; any
  # other release is refused, with the two commands that hand the CRD over to it. Set to false where it
  # is installed by `kubectl apply -f crds/`.
  install: true

serviceAccount:
  create: true
  # The release's full name, unless set.
  name: ""
  annotations: {}

rbac:
  # Roles and bindings for the service account.
  create: true

logging:
  # error, warn, info, debug or trace
  level: info
  # JSON or Text
  format: JSON

# Metrics, probes and version, plain HTTP: /metrics /healthz /readyz /version
port: 8080

metrics:
  service:
    # Made with monitoring.enabled in any case: the ServiceMonitor needs it.
    create: true

# For the Prometheus operator: a PodMonitor for all daemons, in every namespace, and a ServiceMonitor
# for the operator. Off, since an install fails where the CRDs of monitoring.coreos.com/v1 are not.
monitoring:
  enabled: false
  # What your Prometheus selects monitors by, such as `release: kube-prometheus-stack`.
  labels: {}
  # The Prometheus's own, unless set, such as 30s.
  interval: ""

resources:
  requests:
    cpu: 10m
    memory: 32Mi
  limits:
    memory: 256Mi

nameOverride: ""
fullnameOverride: ""
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Replaces the default, which prefers one operator a node.
affinity: {}
