{{- /* Not for `helm template`: kubectl would create the pod at once. */ -}}
{{- if not (include "overlay-operator.isOffline" .) }}
# `helm test`: checks the installation with the operator's image and service account.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "overlay-operator.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    # Not those by which the operator's Service and budget select pods.
    {{- $labels := dict "app.kubernetes.io/component" "test" "app.kubernetes.io/part-of" "overlay" }}
    {{- include "overlay-operator.textMap" (list $labels (include "overlay-operator.podLabels" . | fromYaml)) | nindent 4 }}
  annotations:
    helm.sh/hook: test
spec:
  restartPolicy: Never
  {{- include "overlay-operator.podSettings" . | nindent 2 }}
  securityContext:
    runAsNonRoot: true
    {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
    runAsUser: 65532
    {{- end }}
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: check
      image: {{ include "overlay-operator.image" (list . "image") | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [overlay-operator]
      args:
        - check
        - --operator-namespace={{ .Release.Namespace }}
        - --as-operator{{ with include "overlay-operator.namespaces" . | fromJsonArray }}={{ join "," . }}{{ end }}
      resources:
        {{- include "overlay-operator.resources" . | nindent 8 }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
{{- end }}
