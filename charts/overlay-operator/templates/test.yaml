{{- /* Not for `helm template`: kubectl would create the pod at once. */ -}}
{{- if not (include "overlay-operator.isOffline" .) }}
# `helm test`: checks the installation with the operator's image and service account.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "overlay-operator.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    # Not those by which the operator's Service and budget select pods.
    app.kubernetes.io/component: test
    app.kubernetes.io/part-of: overlay
    {{- with .Values.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    helm.sh/hook: test
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "overlay-operator.serviceAccountName" . }}
  automountServiceAccountToken: true
  {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
  {{- with get $.Values $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  securityContext:
    runAsNonRoot: true
    {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
    runAsUser: 65532
    {{- end }}
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: check
      image: {{ include "overlay-operator.image" (dict "image" .Values.image "root" .) | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [overlay-operator]
      args:
        - check
        - --operator-namespace={{ .Release.Namespace }}
        - --as-operator{{ with .Values.namespaces }}={{ join "," . }}{{ end }}
      resources: {{ toJson (.Values.resources | default dict) }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
{{- end }}
