{{- if .Values.monitoring.enabled }}
# The daemons of all OverlayNodes, in all namespaces.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "overlay-operator.metadata" (list . (include "overlay-operator.suffixedName" (list . "daemons")) .Values.monitoring.labels) }}
spec:
  namespaceSelector:
    {{- if .Values.namespaces }}
    matchNames: {{ include "overlay-operator.namespaces" . }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/name: overlay-daemon
    matchExpressions:
      - { key: overlay.rustyonions.io/name, operator: Exists }
  podTargetLabels: [overlay.rustyonions.io/name]
  podMetricsEndpoints:
    - port: overlay-admin
      path: /metrics
      {{- with .Values.monitoring.interval }}
      interval: {{ . | quote }}
      {{- end }}
---
# The sidecars of OverlayNodes with spec.sidecar.metricsPort.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "overlay-operator.metadata" (list . (include "overlay-operator.suffixedName" (list . "sidecars")) .Values.monitoring.labels) }}
spec:
  namespaceSelector:
    {{- if .Values.namespaces }}
    matchNames: {{ include "overlay-operator.namespaces" . }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchExpressions:
      - { key: overlay.rustyonions.io/sidecar, operator: Exists }
  podMetricsEndpoints:
    - port: overlay-metrics
      path: /metrics
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_overlay_rustyonions_io_sidecar]
          targetLabel: overlay_rustyonions_io_name
      {{- with .Values.monitoring.interval }}
      interval: {{ . | quote }}
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "overlay-operator.metadata" (list . (include "overlay-operator.fullname" .) .Values.monitoring.labels) }}
spec:
  selector:
    matchLabels:
      {{- include "overlay-operator.selectorLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      path: /metrics
      # In the metrics about an OverlayNode, the label namespace is that of the OverlayNode.
      honorLabels: true
      {{- with .Values.monitoring.interval }}
      interval: {{ . | quote }}
      {{- end }}
{{- end }}
