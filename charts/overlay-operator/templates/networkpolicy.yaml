{{- if (.Values.networkPolicy | default dict).enabled }}
# Only Prometheus may connect to the operator. The kubelet always can. Meshes have their own: spec.networkPolicy.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "overlay-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "overlay-operator.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  {{- with include "overlay-operator.prometheusPeers" . }}
  ingress:
    - ports:
        - { port: {{ $.Values.port }}, protocol: TCP }
      from:
        {{- . | nindent 8 }}
  {{- end }}
{{- end }}
