{{- if gt (int .Values.replicas) 1 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "overlay-operator.metadata" (list . (include "overlay-operator.fullname" .)) }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "overlay-operator.selectorLabels" . | nindent 6 }}
{{- end }}
