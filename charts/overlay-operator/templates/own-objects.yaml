{{- if include "overlay-operator.restrictsWrites" . }}
# RBAC cannot select objects by their owner. This policy lets the operator write only its own, and concerns nobody else.
# operator/controllers/src/dereference.rs recognises its refusals by the end of its name.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "overlay-operator.clusterName" . }}-own-objects
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  # With the API server's defaults, or every `kubectl apply` would see a difference.
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: ["", apps, policy, networking.k8s.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [secrets, configmaps, services, serviceaccounts, pods, statefulsets, poddisruptionbudgets, networkpolicies]
        scope: "*"
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ include "overlay-operator.serviceAccountName" . }}'
  variables:
    # Both before and after the write, so that the operator cannot make an object its own.
    - name: isOfMesh
      expression: >-
        [oldObject, object].all(o, o == null ||
          has(o.metadata.labels) && 'overlay.rustyonions.io/name' in o.metadata.labels ||
          has(o.metadata.ownerReferences) && o.metadata.ownerReferences.exists(owner, owner.kind == 'OverlayNode'))
    # It may create its CA and token root, but neither change nor delete them.
    - name: isOwnKey
      expression: >-
        request.kind.kind == 'Secret' && request.namespace == '{{ .Release.Namespace }}' && object != null &&
        (object.metadata.name == 'overlay-trust' ||
          oldObject == null && object.metadata.name in ['overlay-ca', 'overlay-token-root'])
    - name: written
      expression: "object == null ? '' : request.kind.kind"
  validations:
    # The operator of version 0.12 recognises this message.
    - expression: variables.isOfMesh || variables.isOwnKey
      reason: Forbidden
      message: the object belongs to no OverlayNode
    # Kubernetes would fill one of another type with the token of any ServiceAccount.
    - expression: variables.written != 'Secret' || object.type in ['Opaque', 'kubernetes.io/tls']
      reason: Forbidden
      message: the operator may only write Secrets of type Opaque or kubernetes.io/tls
    # Such a Service takes the cluster's traffic to any address.
    - expression: >-
        variables.written != 'Service' || !has(object.spec.externalIPs) ||
        oldObject != null && has(oldObject.spec.externalIPs) && object.spec.externalIPs.all(ip, ip in oldObject.spec.externalIPs)
      reason: Forbidden
      message: the operator may not add externalIPs to a Service
    - expression: variables.written != 'Pod' || object.spec == oldObject.spec
      reason: Forbidden
      message: the operator may not change the spec of a pod
    - expression: >-
        variables.written != 'NetworkPolicy' || oldObject != null && object.spec == oldObject.spec ||
        'overlay.rustyonions.io/name' in object.spec.podSelector.?matchLabels.orValue({})
      reason: Forbidden
      message: a NetworkPolicy of the operator may only select daemons
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "overlay-operator.clusterName" . }}-own-objects
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
    overlay.rustyonions.io/restricts: operator
spec:
  policyName: {{ include "overlay-operator.clusterName" . }}-own-objects
  validationActions: [Deny]
{{- end }}
