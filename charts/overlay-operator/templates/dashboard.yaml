{{- if include "overlay-operator.dashboardLabel" . }}
apiVersion: v1
kind: ConfigMap
{{ include "overlay-operator.metadata" (list . (printf "%s-dashboard" (include "overlay-operator.fullname" .)) (dict (include "overlay-operator.dashboardLabel" .) "1")) }}
data:
  overlay.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
