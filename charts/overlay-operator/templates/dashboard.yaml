{{- if include "overlay-operator.dashboardLabel" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "overlay-operator.fullname" . }}-dashboard
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
    {{ include "overlay-operator.dashboardLabel" . }}: "1"
data:
  overlay.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
