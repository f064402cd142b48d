{{- if .Values.rbac.create }}
# Permissions in all namespaces. Kubernetes deletes the objects of an OverlayNode together with it, not the operator.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "overlay-operator.clusterName" . }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
rules:
  # To read specs, and to report conditions.
  - apiGroups: [overlay.rustyonions.io]
    resources: [overlaynodes]
    verbs: [get, list, watch]
  - apiGroups: [overlay.rustyonions.io]
    resources: [overlaynodes/status]
    verbs: [patch]
  # The objects of each OverlayNode.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [""]
    resources: [configmaps, services, serviceaccounts]
    verbs: [get, list, watch, create, patch]
  {{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  # To adopt objects from a backup. OpenShift lets only those change the owners of an object who may delete it
  # (OwnerReferencesPermissionEnforcement).
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [delete]
  - apiGroups: [""]
    resources: [configmaps, services, serviceaccounts]
    verbs: [delete]
  {{- end }}
  # Its certificates and tokens, always by name. Only those of removed clients are deleted.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, delete]
  # To find out why daemons are not ready.
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
  # To report what happens to OverlayNodes and their pods.
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create]
  # To verify pods that request certificates, to diagnose them, to announce a changed configuration, to count
  # sidecars, and to replace outdated daemons one at a time.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, delete]
  # To notice a second installation.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [overlay-operator]
    verbs: [list]
  # To check that every kubelet can request certificates.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
  # To answer the certificate requests of pods.
  - apiGroups: [certificates.k8s.io]
    resources: [podcertificaterequests]
    verbs: [get, list, watch]
  - apiGroups: [certificates.k8s.io]
    resources: [podcertificaterequests/status]
    verbs: [patch]
  - apiGroups: [certificates.k8s.io]
    resources: [signers]
    resourceNames: [overlay.rustyonions.io/mesh]
    verbs: [sign]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "overlay-operator.clusterName" . }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "overlay-operator.clusterName" . }}
subjects:
  - kind: ServiceAccount
    name: {{ include "overlay-operator.serviceAccountName" . }}
    namespace: {{ .Release.Namespace }}
---
# Permissions in the operator's own namespace: the Secrets with the CA and the token root, and the Lease for
# the leader election. They have the same names in every release. RBAC cannot restrict `create` by name. The ClusterRole
# includes the rules for Secrets: these are for installations that restrict it.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "overlay-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [overlay-ca, overlay-token-root]
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [overlay-operator]
    verbs: [get, update]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "overlay-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "overlay-operator.fullname" . }}
subjects:
  - kind: ServiceAccount
    name: {{ include "overlay-operator.serviceAccountName" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
