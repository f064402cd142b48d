{{- /* Everything that the operator may do. own-objects.yaml restricts its writes further. */ -}}

{{- define "overlay-operator.meshRules" }}
  # To read specs, and to report conditions.
  - apiGroups: [overlay.rustyonions.io]
    resources: [overlaynodes]
    verbs: [get, list, watch]
  - apiGroups: [overlay.rustyonions.io]
    resources: [overlaynodes/status]
    verbs: [patch]
  # The objects of each OverlayNode. Kubernetes deletes them together with it, not the operator. It also reads the
  # ConfigMaps in spec.values.configMaps.
  {{- $verbs := "get, list, watch, create, patch" }}
  {{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  {{- $verbs = printf "%s, delete" $verbs }}
  # But OpenShift lets only those adopt an object from a backup who may delete it.
  {{- end }}
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [{{ $verbs }}]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [{{ $verbs }}]
  - apiGroups: [""]
    resources: [configmaps, services, serviceaccounts]
    verbs: [{{ $verbs }}]
  # For spec.networkPolicy, and when that is removed.
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, create, patch, delete]
  # To issue and renew certificates and tokens, and to delete those of removed clients. The answer to a patch tells the
  # operator what its own Secret holds.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create, patch, delete]
  # To verify pods that request certificates, to diagnose them, to count sidecars, to announce changed files by an
  # annotation, and to replace outdated daemons.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, delete]
  # To answer the certificate requests of pods.
  - apiGroups: [certificates.k8s.io]
    resources: [podcertificaterequests]
    verbs: [list, watch]
  - apiGroups: [certificates.k8s.io]
    resources: [podcertificaterequests/status]
    verbs: [patch]
  # To find out why daemons are not ready.
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
  # To report what happens to OverlayNodes and their pods.
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create]
{{- end }}

{{- if .Values.rbac.create }}
{{- range include "overlay-operator.namespaces" . | fromJsonArray }}
---
# In a namespace with meshes or applications.
{{ include "overlay-operator.boundRole" (list $ "Role" (printf "%s-meshes" (include "overlay-operator.clusterName" $)) .) }}
rules:
  {{- include "overlay-operator.meshRules" $ }}
{{- end }}
---
# In the whole cluster.
{{ include "overlay-operator.boundRole" (list . "ClusterRole" (include "overlay-operator.clusterName" .) "") }}
rules:
  # To sign pod certificates, under its own name only.
  - apiGroups: [certificates.k8s.io]
    resources: [signers]
    resourceNames: [overlay.rustyonions.io/mesh]
    verbs: [sign]
  # To check that every kubelet can request them, and to read the zones of nodes.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
  # To tell a namespace that is deleted from a missing permission.
  - apiGroups: [""]
    resources: [namespaces]
    {{- if .Values.namespaces }}
    resourceNames: {{ include "overlay-operator.namespaces" . }}
    {{- end }}
    verbs: [get]
  {{- if not .Values.namespaces }}
  # To notice a second installation.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [overlay-operator]
    verbs: [list]
  {{- include "overlay-operator.meshRules" . }}
  {{- end }}
---
# In the operator's own namespace. RBAC cannot restrict `create` by name.
{{ include "overlay-operator.boundRole" (list . "Role" (include "overlay-operator.fullname" .) .Release.Namespace) }}
rules:
  # To read the CA and the token root, to create them once, and to keep the state of their rotation.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [overlay-ca, overlay-token-root]
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [overlay-trust]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  # To elect a leader.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [overlay-operator]
    verbs: [get, update]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
{{- end }}
