{{- define "overlay-operator.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{- define "overlay-operator.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 63 | trimSuffix "-" -}}
{{- else -}}
{{- $name := include "overlay-operator.name" . -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 63 | trimSuffix "-" -}}
{{- else if hasPrefix .Release.Name $name -}}
{{- $name -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 63 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* The name of cluster-wide objects. It contains the namespace, since releases in different namespaces can have the same name. */ -}}
{{- define "overlay-operator.clusterName" -}}
{{- printf "%s-%s" .Release.Namespace (include "overlay-operator.fullname" .) | trunc 253 | trimSuffix "-" -}}
{{- end -}}

{{- define "overlay-operator.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "overlay-operator.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- required "serviceAccount.name is required if serviceAccount.create is false" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "overlay-operator.selectorLabels" -}}
app.kubernetes.io/name: {{ include "overlay-operator.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "overlay-operator.labels" -}}
{{ include "overlay-operator.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/component: operator
app.kubernetes.io/part-of: overlay
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- /* The image reference. Takes a dict with "image" (repository, tag, digest) and "root". */ -}}
{{- define "overlay-operator.image" -}}
{{- if .image.digest -}}
{{- printf "%s@%s" .image.repository .image.digest -}}
{{- else -}}
{{- printf "%s:%s" .image.repository (default .root.Chart.AppVersion .image.tag) -}}
{{- end -}}
{{- end -}}

{{- /* The matchConstraints of both policies about sidecars. */ -}}
{{- define "overlay-operator.podsWithSidecar" -}}
objectSelector:
  matchExpressions:
    - { key: overlay.rustyonions.io/sidecar, operator: Exists }
namespaceSelector:
  matchExpressions:
    - { key: overlay.rustyonions.io/injection, operator: NotIn, values: [disabled] }
    {{- with .Values.namespaces }}
    - { key: kubernetes.io/metadata.name, operator: In, values: {{ toJson . }} }
    {{- end }}
resourceRules:
  - apiGroups: [""]
    apiVersions: [v1]
    operations: [CREATE]
    resources: [pods]
{{- end -}}

{{- /* A binding for the operator, and its role up to the rules. Takes a list: the root, kind, name and namespace. */ -}}
{{- define "overlay-operator.boundRole" -}}
{{- $root := index . 0 }}{{ $kind := index . 1 }}{{ $name := index . 2 -}}
{{- $metadata := dict "name" $name "labels" (include "overlay-operator.labels" $root | fromYaml) -}}
{{- with index . 3 }}{{ $_ := set $metadata "namespace" . }}{{ end -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- toYaml $metadata | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "overlay-operator.serviceAccountName" $root }}
    namespace: {{ $root.Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- toYaml $metadata | nindent 2 }}
{{- end -}}
