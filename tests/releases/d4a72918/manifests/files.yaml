apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  values:
    sources: ["flags/*", "revoked/*"]
    configMaps:
      - {name: prometheus, key: conf/prometheus}
      - {name: prometheus.rules, key: conf/prometheus-rules}
      - {name: flags, keys: "flags/*"}
      - {name: flags, key: flags}
  sidecar:
    applications:
      - serviceAccount: prometheus
        files:
          - {key: conf/prometheus, mountPath: /etc/prometheus, notify: {port: 9090, path: /-/reload}}
          - {key: conf/prometheus-rules, mountPath: /etc/prometheus-rules, optional: true, maxSize: 64Ki}
          - {key: conf/keys, mountPath: /etc/keys, optional: true, mode: 0640, keepPrevious: false}
