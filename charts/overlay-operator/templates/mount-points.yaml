{{- if include "overlay-operator.injects" . }}
{{- $name := printf "%s-injection-mounts" (include "overlay-operator.clusterName" .) }}
# Tells the follower of the mounts that a webhook has added within a ConfigMap's folder after the injection. That folder is
# read-only for the container runtime, so the follower creates the mount points, as the kubelet does in its own volumes.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  # It runs again after the webhooks. For that, it must have run before them, and so has no matchConditions.
  reinvocationPolicy: IfNeeded
  matchConstraints:
    {{- include "overlay-operator.podsWithSidecar" . | nindent 4 }}
  variables:
    # The follower's variable OVERLAY_TAKEOVERS, if the pod has it.
    - name: settings
      expression: >-
        object.spec.?initContainers.orValue([]).transformList(i, c, c.name == 'overlay-files',
          c.?env.orValue([]).transformList(j, e, e.name == 'OVERLAY_TAKEOVERS' && has(e.value), {
            'pointer': '/spec/initContainers/' + string(i) + '/env/' + string(j) + '/value', 'json': string(e.value)
          })).flatten()
    # For each container, its mounts.
    - name: mounts
      expression: >-
        (object.spec.containers + object.spec.?initContainers.orValue([])).map(c, c.name != 'overlay-files',
          c.?volumeMounts.orValue([]).map(m,
            {'volume': string(m.name), 'folder': string(m.mountPath) + (m.mountPath.endsWith('/') ? '' : '/')}))
    # The mounts within the follower's files: the index of the entry, and the relative path as the variable has it.
    - name: nested
      expression: >-
        variables.mounts.map(mounts, mounts.map(outer, outer.volume.startsWith('overlay-files-'),
          mounts.map(inner, inner.folder != outer.folder && inner.folder.startsWith(outer.folder), {
            'entry': outer.volume.substring(size('overlay-files-')),
            'path': strings.quote(inner.folder.substring(size(outer.folder))).replace('$', '$$')
          })).flatten()).flatten()
  # CEL can't parse JSON. Neither separator can occur within a string, where quotes are escaped.
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          variables.settings.map(own, JSONPatch{op: 'replace', path: own.pointer, value:
            own.json.split('{"entry":').map(entry,
              entry.split('"mountPoints":[').transformList(n, rest, n == 0 ? rest :
                variables.nested.filter(m, entry.startsWith(m.entry + ',') && !rest.contains(m.path))
                  .transformList(k, m, m.path + (k == 0 && rest.startsWith(']') ? '' : ',')).reverse().join('') + rest
              ).join('"mountPoints":[')
            ).join('{"entry":')
          })
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ quote $name }}
{{- end }}
