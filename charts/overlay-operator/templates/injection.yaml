{{- /* Without this API, `overlay-operator inject` adds sidecars to manifests. */ -}}
{{- if include "overlay-operator.injects" . }}
# Adds the sidecar to new pods with the label overlay.rustyonions.io/sidecar: NAME. The operator keeps what to add in
# the status of the OverlayNode NAME, so pods get it also while no operator runs.
# operator/src/inject/pod.rs does the same: change both.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: {{ include "overlay-operator.clusterName" . }}-injection
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  # Only about pods with the label. Their controllers try again.
  failurePolicy: Fail
  reinvocationPolicy: Never
  paramKind:
    apiVersion: overlay.rustyonions.io/v1alpha1
    kind: OverlayNode
  matchConstraints:
    {{- include "overlay-operator.podsWithSidecar" . | nindent 4 }}
  matchConditions:
    - name: is-mesh-of-pod
      expression: >-
        object.metadata.labels['overlay.rustyonions.io/sidecar'] ==
        params.metadata.name + (params.metadata.namespace == request.namespace ? '' : '.' + params.metadata.namespace)
    - name: mesh-has-sidecar-for-pod
      expression: >-
        has(params.status) && has(params.status.sidecar) && (
          params.metadata.namespace == request.namespace && size(params.status.sidecar.volumes) > 0 ||
          has(params.status.sidecar.applications) && params.status.sidecar.applications.exists(a, a.name ==
            (params.metadata.namespace == request.namespace ? '' : request.namespace + '/') + object.spec.serviceAccountName))
    - name: pod-has-no-sidecar
      expression: >-
        !has(object.spec.initContainers) || !object.spec.initContainers.exists(c, c.name == 'overlay-sidecar')
  variables:
    - name: sidecar
      expression: params.status.sidecar
    - name: applications
      expression: >-
        !has(variables.sidecar.applications) ? [] : variables.sidecar.applications.filter(a, a.name ==
          (params.metadata.namespace == request.namespace ? '' : request.namespace + '/') + object.spec.serviceAccountName)
    # Those of the pod's application, or else the shared ones.
    - name: credentials
      expression: "size(variables.applications) > 0 ? variables.applications[0] : variables.sidecar"
    - name: hostNetwork
      expression: has(object.spec.hostNetwork) && object.spec.hostNetwork
    - name: initContainers
      expression: "has(object.spec.initContainers) ? object.spec.initContainers : []"
    - name: pullSecrets
      expression: "has(variables.sidecar.imagePullSecrets) ? variables.sidecar.imagePullSecrets : []"
  mutations:
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: >-
          variables.hostNetwork ? Object{metadata: Object.metadata{
            annotations: {"overlay.rustyonions.io/sidecar-status": "none, because the pod uses hostNetwork"}
          }} : Object{
            metadata: Object.metadata{
              annotations: {"overlay.rustyonions.io/sidecar-status": string(variables.credentials.hash)}
            },
            spec: Object.spec{
              containers: object.spec.containers.map(c, Object.spec.containers{
                name: c.name,
                env: variables.sidecar.env.map(e, Object.spec.containers.env{name: e.name, value: e.value}),
                volumeMounts: variables.sidecar.volumeMounts.map(m, Object.spec.containers.volumeMounts{
                  name: m.name, mountPath: m.mountPath, readOnly: m.readOnly
                })
              }),
              initContainers: variables.initContainers.map(c, Object.spec.initContainers{
                name: c.name,
                env: variables.sidecar.env.map(e, Object.spec.initContainers.env{name: e.name, value: e.value}),
                volumeMounts: variables.sidecar.volumeMounts.map(m, Object.spec.initContainers.volumeMounts{
                  name: m.name, mountPath: m.mountPath, readOnly: m.readOnly
                })
              })
            }
          }
    # These are or contain atomic lists, which a configuration cannot change.
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          variables.hostNetwork ? [] : (size(variables.initContainers) > 0 ? [] : [
            JSONPatch{op: "add", path: "/spec/initContainers", value: []}
          ]) + (has(object.spec.volumes) && size(object.spec.volumes) > 0 ? [] : [
            JSONPatch{op: "add", path: "/spec/volumes", value: []}
          ]) + (has(object.spec.imagePullSecrets) && size(object.spec.imagePullSecrets) > 0 ? [] : [
            JSONPatch{op: "add", path: "/spec/imagePullSecrets", value: []}
          ]) + [
            JSONPatch{op: "add", path: "/spec/initContainers/0", value: variables.sidecar.container}
          ] + variables.credentials.volumes.map(v, JSONPatch{op: "add", path: "/spec/volumes/-", value: v})
          + variables.pullSecrets.map(s, JSONPatch{op: "add", path: "/spec/imagePullSecrets/-", value: s})
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: {{ include "overlay-operator.clusterName" . }}-injection
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ include "overlay-operator.clusterName" . }}-injection
  # The policy is evaluated once for each OverlayNode in the namespace of the pod.
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
{{- range (.Values.injection | default dict).meshNamespaces | default .Values.namespaces }}
---
# And for each one in this namespace, which may list applications of others.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: {{ include "overlay-operator.clusterName" $ }}-injection.{{ . }}
  labels:
    {{- include "overlay-operator.labels" $ | nindent 4 }}
spec:
  policyName: {{ include "overlay-operator.clusterName" $ }}-injection
  matchResources:
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: NotIn, values: [{{ quote . }}] }
  paramRef:
    namespace: {{ quote . }}
    selector: {}
    parameterNotFoundAction: Allow
{{- end }}
{{- end }}
