{{- if .Values.monitoring.enabled }}
# The daemons of all OverlayNodes, in all namespaces.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ printf "%s-daemons" (include "overlay-operator.fullname" . | trunc 55 | trimSuffix "-") }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  namespaceSelector:
    {{- with $.Values.namespaces }}
    matchNames: {{ toJson . }}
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
metadata:
  name: {{ printf "%s-sidecars" (include "overlay-operator.fullname" . | trunc 54 | trimSuffix "-") }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  namespaceSelector:
    {{- with $.Values.namespaces }}
    matchNames: {{ toJson . }}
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
metadata:
  name: {{ include "overlay-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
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
