{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
{{ include "overlay-operator.metadata" (list . (include "overlay-operator.serviceAccountName" .)) }}
  {{- with include "overlay-operator.textMap" (list .Values.serviceAccount.annotations) }}
  annotations:
    {{- . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
