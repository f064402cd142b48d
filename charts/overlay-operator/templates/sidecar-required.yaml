{{- if include "overlay-operator.requiresSidecars" . }}
{{- $name := printf "%s-sidecar-required" (include "overlay-operator.clusterName" .) }}
# Refuses a new pod that asks for a sidecar and got none: it would run without one for good. Its controller tries again.
# A pod that the injection has refused gets the message of that policy instead.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "overlay-operator.podsWithSidecar" . | nindent 4 }}
  validations:
    - expression: >-
        has(object.spec.hostNetwork) && object.spec.hostNetwork ||
        object.metadata.?annotations[?'overlay.rustyonions.io/sidecar-status'].orValue('').startsWith('refused: ') ||
        (object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == 'overlay-sidecar')
      reason: Forbidden
      messageExpression: >-
        'the pod asks for the sidecar of OverlayNode "' + object.metadata.labels['overlay.rustyonions.io/sidecar'] +
        (object.metadata.labels['overlay.rustyonions.io/sidecar'].contains('.')
        ? '", which is missing, is in none of the namespaces in the chart value injection.meshNamespaces'
        : '", which is missing in namespace ' + request.namespace) +
        ', has no spec.sidecar for ServiceAccount ' + object.spec.serviceAccountName + ', or is not ready yet. ' +
        'Compare serviceAccountName with spec.sidecar.applications, try again when the mesh is ready, ' +
        'or remove the label overlay.rustyonions.io/sidecar. Its value is the name of an OverlayNode'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ quote $name }}
  validationActions: [Deny]
{{- end }}
