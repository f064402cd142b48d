# Lets the Prometheus operator scrape the relay. Each relay needs a monitor of its own, since the alert tells them apart by it.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: prices-relay
  # The label by which your Prometheus selects monitors, if it has one.
  labels: {release: kube-prometheus-stack}
spec:
  selector: {matchLabels: {app: prices-relay}}
  podMetricsEndpoints: [{port: overlay-relay}]
