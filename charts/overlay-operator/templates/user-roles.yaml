{{- if include "overlay-operator.aggregatesRoles" . }}
# Kubernetes adds these rules to its own roles: those for reading to `view`, `edit` and `admin`, and those for
# writing to `edit` and `admin`. Only the operator writes overlaynodes/status.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "overlay-operator.clusterName" . | trunc 248 | trimSuffix "-" }}-view
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [overlay.rustyonions.io]
    resources: [overlaynodes]
    verbs: [get, list, watch]
  - apiGroups: [overlay.rustyonions.io]
    resources: [overlaynodes/scale, overlaynodes/status]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "overlay-operator.clusterName" . | trunc 248 | trimSuffix "-" }}-edit
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - apiGroups: [overlay.rustyonions.io]
    resources: [overlaynodes]
    verbs: [create, update, patch, delete, deletecollection]
  # For `kubectl scale`.
  - apiGroups: [overlay.rustyonions.io]
    resources: [overlaynodes/scale]
    verbs: [update, patch]
{{- end }}
