# Lets a Prometheus on your laptop scrape a relay with --listen 127.0.0.1:9582, and evaluate the chart's alerts.
global: {scrape_interval: 5s, evaluation_interval: 5s}
rule_files: [../../../charts/overlay-operator/files/alerts.yaml]
scrape_configs:
  - job_name: prices-relay
    static_configs:
      # In a cluster, monitor.yaml gives the target these labels.
      - {targets: ["127.0.0.1:9582"], labels: {namespace: default, endpoint: overlay-relay}}
