{{- if (.Values.networkPolicy | default dict).enabled }}
# Only Prometheus may connect to the operator. The kubelet always can. Meshes have their own: spec.networkPolicy.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "overlay-operator.metadata" (list . (include "overlay-operator.fullname" .)) }}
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
