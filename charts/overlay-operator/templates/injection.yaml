{{- /*
CEL for the patches that add items to a list, and remove its earlier items with the same key. Takes a list: the object,
its path, the field, the key, the items, and the position of the item with the index n. Field and key are names, and the
others expressions.
*/ -}}
{{- define "overlay-operator.put" -}}
{{- $earlier := printf "%s.?%s.orValue([])" (index . 0) (index . 2) -}}
{{- $path := printf "%s + '/%s" (index . 1) (index . 2) -}}
{{- $key := index . 3 }}{{ $items := index . 4 -}}
(size({{ $earlier }}) > 0 ? [] : [JSONPatch{op: 'add', path: {{ $path }}', value: []}]) +
{{ $earlier }}.transformList(n, old, {{ $items }}.exists(item, item.{{ $key }} == old.?{{ $key }}.orValue('')),
  JSONPatch{op: 'remove', path: {{ $path }}/' + string(n)}).reverse() +
{{ $items }}.transformList(n, item,
  JSONPatch{op: 'add', path: {{ $path }}/' + {{ index . 5 }}, value: item})
{{- end -}}

{{- /* Without this API, `overlay-operator inject` adds sidecars to manifests. */ -}}
{{- if include "overlay-operator.injects" . }}
{{- $name := printf "%s-injection" (include "overlay-operator.clusterName" .) }}
{{- $defaultRequests := "{'cpu': '10m', 'memory': '32Mi'}" }}
{{- $defaultLimits := "{'cpu': '200m', 'memory': '128Mi'}" }}
# Adds the sidecar and the files to new pods with the label overlay.rustyonions.io/sidecar: NAME. The operator keeps what
# to add in the status of the OverlayNode NAME, so pods get it also while no operator runs.
# operator/src/commands/inject does the same: change both.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: {{ quote $name }}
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
        object.metadata.labels['overlay.rustyonions.io/sidecar'] == params.metadata.name + '.' + params.metadata.namespace ||
        object.metadata.labels['overlay.rustyonions.io/sidecar'] == params.metadata.name &&
        params.metadata.namespace == request.namespace
    - name: mesh-has-sidecar-for-pod
      expression: >-
        has(params.status) && has(params.status.sidecar) && (
          params.metadata.namespace == request.namespace && size(params.status.sidecar.volumes) > 0 ||
          has(params.status.sidecar.applications) && params.status.sidecar.applications.exists(a, a.name ==
            (params.metadata.namespace == request.namespace ? '' : request.namespace + '/') + object.spec.serviceAccountName))
    - name: pod-has-no-sidecar
      expression: >-
        !(object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == 'overlay-sidecar')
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
    # The files of the pod's application, or nothing.
    - name: files
      expression: variables.applications.filter(a, has(a.files)).map(a, a.files)
    # The containers to add.
    - name: injected
      expression: "[variables.sidecar.container] + variables.files.map(f, f.container)"
    # What each of them asks for. The same rules then choose the resources of each.
    - name: asked
      expression: >-
        variables.injected.transformList(i, own, i == 0 && variables.files.exists(f, has(f.sidecarResources))
          ? dyn({'resources': variables.files[0].sidecarResources}) : own)
    {{- include "overlay-operator.takeoverVariables" . | nindent 4 }}
    - name: volumes
      expression: variables.credentials.volumes + variables.files.map(f, f.volumes).flatten()
    - name: hostNetwork
      expression: has(object.spec.hostNetwork) && object.spec.hostNetwork
    - name: containers
      expression: object.spec.containers + object.spec.?initContainers.orValue([])
    # A message for each mount at or below the files. These are read-only, so nothing can be mounted in them.
    - name: usedMountPaths
      expression: >-
        variables.fileMounts.map(own, variables.podMounts
          .filter(used, used.volume != own.name && used.folder.startsWith(own.mountPath + '/'))
          .map(used, 'container ' + used.container + ' mounts ' + used.path + ', where the OverlayNode puts files: ' +
            'remove that mount. If it is the ConfigMap of these files, remove mountPath in spec.sidecar.applications instead')
        ).flatten()
    # The follower owns the files, so the program reads private ones through a group that all containers have.
    - name: hasGroup
      expression: >-
        object.spec.?securityContext.?fsGroup.hasValue() ||
        (object.spec.?securityContext.?runAsGroup.hasValue() && variables.containers.all(c,
          !c.?securityContext.?runAsGroup.hasValue() ||
          c.securityContext.runAsGroup == object.spec.securityContext.runAsGroup))
    {{- if include "overlay-operator.requiresSidecars" . }}
    {{- include "overlay-operator.pendingVariables" . | nindent 4 }}
    {{- end }}
    - name: refusals
      expression: >-
        {{- if include "overlay-operator.requiresSidecars" . }}
        (!variables.isEntryPending ? [] : [
          'the operator has not applied the latest change of spec.sidecar for ServiceAccount ' + object.spec.serviceAccountName +
          ' to OverlayNode "' + params.metadata.name + '" yet: try again. If this lasts, see whether the operator runs and ' +
          'whether the mesh is paused or stalled, or revert that change'
        ]) +
        {{- end }}
        variables.usedMountPaths + variables.files.filter(f, f.?needsGroup.orValue(false) && !variables.hasGroup).map(f,
          'only a group may read the files of the OverlayNode: set securityContext.fsGroup of the pod, or change mode ' +
          'in spec.sidecar.applications') +
        variables.files.filter(f, has(f.signal) && object.spec.?hostPID.orValue(false)).map(f,
          'with hostPID, a signal could reach any process of the node: remove that, or use notify in files')
    - name: getsNothing
      expression: variables.hostNetwork || size(variables.refusals) > 0
    - name: pullSecrets
      expression: >-
        variables.sidecar.?imagePullSecrets.orValue([])
          .filter(s, !object.spec.?imagePullSecrets.orValue([]).exists(own, own.?name.orValue('') == s.name))
    # The resources that decide a pod's class, each with the sidecar's limit if it needs one and has none.
    - name: defaultLimits
      expression: {{ quote $defaultLimits }}
    # Pod-level limits of swap or of processes don't count.
    - name: hasPodLevelResources
      expression: >-
        ['requests', 'limits'].exists(kind,
          object.spec.?resources[?kind].orValue({}).exists(r, r in variables.defaultLimits || r.startsWith('hugepages-')))
    # The sidecar adds nothing to pod-level resources, nor to a BestEffort pod unless its resources were chosen.
    - name: isNeutral
      expression: >-
        variables.hasPodLevelResources ||
        !variables.files.exists(f, f.?hasChosenResources.orValue(false)) &&
        ['requests', 'limits'].all(kind, variables.defaultLimits.all(r,
          !params.spec.?sidecar.?resources[?kind][?r].hasValue() &&
          variables.containers.all(c, !quantity(c.?resources[?kind][?r].orValue('0')).isGreaterThan(quantity('0')))))
    - name: isGuaranteed
      expression: >-
        variables.containers.all(c, variables.defaultLimits.all(r,
          quantity(c.?resources.?limits[?r].orValue('0')).isGreaterThan(quantity('0')) &&
          quantity(c.resources.limits[r]).compareTo(quantity(c.resources.requests[r])) == 0))
    # A Guaranteed pod requests its limits, so small files get less cpu there. operator/src/commands/inject/resources.rs says how much.
    - name: fallbackLimits
      expression: >-
        variables.defaultLimits.transformMap(r, limit,
          r == 'cpu' && variables.files.exists(f, has(f.sidecarResources)) && variables.isGuaranteed
          ? (size(variables.claims) > 0 ? '70m' : '100m') : limit)
    # The sidecar states whatever all other containers state, since a ResourceQuota may demand it of each. Unlike a
    # missing amount, a zero gets no default from a LimitRange, and keeps the pod-level requests. '' is no amount.
    - name: limits
      expression: >-
        variables.asked.map(own, variables.fallbackLimits.transformMap(r, fallback,
          !variables.isNeutral && own.?resources.?limits[?r].hasValue() ? string(own.resources.limits[r])
          : !variables.containers.all(c, c.?resources.?limits[?r].hasValue()) ? ''
          : variables.isNeutral ? '0'
          : quantity(own.?resources.?requests[?r].orValue('0')).isGreaterThan(quantity(fallback))
          ? string(own.resources.requests[r]) : fallback))
    - name: requests
      expression: >-
        variables.asked.transformList(i, own, variables.limits[i].transformMap(r, limit,
          variables.isNeutral ? (variables.containers.all(c, c.?resources.?requests[?r].hasValue()) ? '0' : '')
          : variables.isGuaranteed ? limit : string(own.?resources.?requests[?r].orValue(''))))
    # The memory limits of the running containers, in bytes. To the kubelet, 0 is no limit.
    - name: containerMemory
      expression: >-
        (object.spec.containers + object.spec.?initContainers.orValue([]).filter(c, c.?restartPolicy.orValue('') == 'Always'))
          .map(c, int(quantity(c.?resources.?limits[?'memory'].orValue('0')).asApproximateFloat()))
    # The pod-level limits that Kubernetes 1.37 derives without the sidecar, in thousandths.
    - name: derivedLimits
      expression: >-
        variables.defaultLimits.transformMap(r, fallback,
          variables.hasPodLevelResources && !object.spec.?resources.?limits[?r].hasValue() &&
          variables.containers.all(c, c.?resources.?limits[?r].hasValue()),
          [
            {{ include "overlay-operator.thousandths" (list "object.spec" "requests") }},
            {{- include "overlay-operator.aggregate" "limits" | nindent 12 }}
          ].max())
    # Those that the pod gets here. operator/src/commands/inject/pod_limits.rs says why.
    - name: podLimits
      expression: >-
        variables.derivedLimits.transformMap(r, amount,
          variables.sidecar.?derivesPodLimits.orValue(false) &&
          variables.containers.all(c, quantity(c.resources.limits[r]).isGreaterThan(quantity('0'))),
          {{ include "overlay-operator.quantity" "amount" }})
    - name: podMemory
      expression: >-
        object.spec.?resources.?limits[?'memory'].hasValue()
        ? int(quantity(object.spec.resources.limits['memory']).asApproximateFloat())
        : variables.derivedLimits[?'memory'].orValue(0) / 1000
    # What the running containers and the follower's request leave of the pod's limit.
    - name: freeMemory
      expression: >-
        variables.podMemory - variables.containerMemory.map(limit, limit > 0 ? limit : variables.podMemory).sum() -
        (size(variables.files) == 0 ? 0 :
          int(quantity(variables.files[0].container.?resources.?requests[?'memory'].orValue('0')).asApproximateFloat()))
    - name: defaultShare
      expression: "[variables.freeMemory, variables.podMemory / 8, [16777216, variables.podMemory / 2].min()].max()"
    - name: maxShare
      expression: >-
        object.spec.?resources.?limits[?'memory'].hasValue() && variables.containerMemory.all(limit, limit > 0)
        ? variables.defaultShare : [variables.defaultShare, variables.podMemory / 2].max()
    - name: chosenMemory
      expression: int(quantity(string(params.spec.?sidecar.?resources.?limits[?'memory'].orValue('0'))).asApproximateFloat())
    # The sidecar's share of a pod-level limit. operator/src/commands/inject/memory_share.rs says why.
    - name: memoryShare
      expression: >-
        variables.chosenMemory > 0 ? [variables.chosenMemory, variables.maxShare].min() : variables.defaultShare
  # An ApplyConfiguration could neither put variables first, nor change atomic lists.
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          (size(object.metadata.?annotations.orValue({})) > 0 ? [] : [
            JSONPatch{op: 'add', path: '/metadata/annotations', value: {}}
          ]) + [JSONPatch{
            op: 'add', path: '/metadata/annotations/overlay.rustyonions.io~1sidecar-status',
            value: variables.hostNetwork ? 'none, because the pod uses hostNetwork'
              : variables.getsNothing ? 'refused: ' + string(variables.refusals[0])
              : size(variables.files) > 0 ? string(variables.files[0].hash)
              : string(variables.credentials.?sidecar.orValue(variables.credentials).hash)
          }]
    # The rest is one mutation, since each evaluates the variables again. Kubernetes expands $(OVERLAY_URL) only in later
    # variables.
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          variables.getsNothing ? [] :
          {{- include "overlay-operator.redirectMounts" . | nindent 10 }} +
          ['containers', 'initContainers'].map(kind,
            object.spec[?kind].orValue([]).transformList(i, c,
              {{- $path := "'/spec/' + kind + '/' + string(i)" }}
              {{- include "overlay-operator.put" (list "c" $path "env" "name" "variables.sidecar.env" "string(n)") | nindent 14 }} +
              {{- include "overlay-operator.put" (list "c" $path "volumeMounts" "mountPath" "variables.mounts" "'-'") | nindent 14 }}
            ).flatten()
          ).flatten() +
          {{- include "overlay-operator.put" (list "object.spec" "'/spec'" "volumes" "name" "variables.volumes" "'-'") | nindent 10 }} +
          {{- include "overlay-operator.put" (list "object.spec" "'/spec'" "imagePullSecrets" "name" "variables.pullSecrets" "'-'") | nindent 10 }} +
          {{- include "overlay-operator.put" (list "object.spec" "'/spec'" "initContainers" "name" "variables.injected" "string(n)") | nindent 10 }} +
          {{- include "overlay-operator.equipFollower" . | nindent 10 }} +
          variables.applications.filter(a, has(a.sidecar)).map(a,
            JSONPatch{op: 'add', path: '/spec/initContainers/0/env', value: a.sidecar.env}) +
          (variables.podMemory == 0 ? [] :
            (has(variables.sidecar.container.env) || variables.applications.exists(a, has(a.sidecar)) ? [] : [
              JSONPatch{op: 'add', path: '/spec/initContainers/0/env', value: []}
            ]) + [JSONPatch{op: 'add', path: '/spec/initContainers/0/env/-', value: {
              'name': 'OVERLAY_MEMORY_LIMIT', 'value': string(variables.memoryShare)
            }}]) +
          (size(variables.podLimits) == 0 ? [] :
            (size(object.spec.resources.?limits.orValue({})) > 0 ? [] : [
              JSONPatch{op: 'add', path: '/spec/resources/limits', value: {}}
            ]) + [JSONPatch{
              op: 'add', path: '/metadata/annotations/overlay.rustyonions.io~1derived-limits',
              value: ['cpu', 'memory'].filter(r, r in variables.podLimits).join(',')
            }] + variables.podLimits.transformList(r, amount,
              JSONPatch{op: 'add', path: '/spec/resources/limits/' + r, value: amount})) +
          variables.injected.transformList(i, own, ['requests', 'limits'].map(kind,
            [JSONPatch{
              op: 'add', path: '/spec/initContainers/' + string(i) + '/resources/' + kind,
              value: own.?resources[?kind].orValue({}).transformMap(r, amount, !(r in variables.defaultLimits), amount)
            }] + (kind == 'limits' ? variables.limits[i] : variables.requests[i]).transformList(r, amount, amount != '',
              JSONPatch{op: 'add', path: '/spec/initContainers/' + string(i) + '/resources/' + kind + '/' + r, value: amount})
          ).flatten()).flatten()
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ quote $name }}
  # The policy is evaluated once for each OverlayNode in the namespace of the pod.
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
{{- $namespaces := (.Values.injection | default dict).meshNamespaces | default .Values.namespaces }}
{{- range $namespace := include "overlay-operator.textList" $namespaces | fromJsonArray | uniq }}
---
# And for each one in this namespace, which may list applications of others.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: {{ printf "%s.%s" $name $namespace | quote }}
  labels:
    {{- include "overlay-operator.labels" $ | nindent 4 }}
spec:
  policyName: {{ quote $name }}
  matchResources:
    matchPolicy: Equivalent
    objectSelector: {}
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: NotIn, values: [{{ quote $namespace }}] }
  paramRef:
    namespace: {{ quote $namespace }}
    selector: {}
    parameterNotFoundAction: Allow
{{- end }}
---
# A policy that mutates can't refuse a pod. So the one above leaves its reason in an annotation, and this one passes it on.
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
  variables:
    - name: status
      expression: object.metadata.?annotations[?'overlay.rustyonions.io/sidecar-status'].orValue('')
  validations:
    - expression: "!variables.status.startsWith('refused: ')"
      reason: Forbidden
      messageExpression: "variables.status.substring(size('refused: '))"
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
---
# Moves the cpu and memory of the injected containers to the nearest amounts that a LimitRange allows. A policy has one kind
# of parameter, so this is a second one. operator/src/commands/inject/resources.rs does the same: change both.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: {{ printf "%s-limits" $name | quote }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  # Policies run in any order. One whose matchConditions have failed does not run again, so this one has none.
  reinvocationPolicy: IfNeeded
  paramKind:
    apiVersion: v1
    kind: LimitRange
  matchConstraints:
    {{- include "overlay-operator.podsWithSidecar" . | nindent 4 }}
  variables:
    # The indexes of the injected containers. The lists below have an item for each.
    - name: at
      expression: >-
        !object.metadata.?annotations[?'overlay.rustyonions.io/sidecar-status'].hasValue() ? [] :
        object.spec.?initContainers.orValue([]).transformList(i, c, c.name in ['overlay-sidecar', 'overlay-files'], i)
    - name: injected
      expression: variables.at.map(i, object.spec.initContainers[i])
    # The API server stores an empty list as null.
    - name: allRanges
      expression: "has(params.spec.limits) && params.spec.limits != null ? params.spec.limits : []"
    # A LimitRange has at most one of each type.
    - name: ranges
      expression: variables.allRanges.filter(range, range.type == 'Container')
    - name: range
      expression: variables.ranges[0]
    # The resources whose default limit a Burstable container gives up, since the sum of all limits is too much for a pod.
    - name: unlimited
      expression: >-
        variables.injected.map(own, {{ $defaultLimits }}.transformList(r, fallback,
          own.?resources.?limits[?r].orValue('') == fallback &&
          own.?resources.?requests[?r].orValue('') != fallback &&
          variables.allRanges.exists(range, range.type == 'Pod' && range.?max[?r].hasValue() &&
            (object.spec.containers + object.spec.initContainers)
              .map(c, quantity(c.?resources.?limits[?r].orValue('0')).asApproximateFloat()).sum() >
            quantity(range.max[r]).asApproximateFloat()),
          r))
    # A zero means no amount, which a minimum or a ratio doesn't allow.
    - name: needsAmounts
      expression: >-
        {{ $defaultLimits }}.filter(r, ['min', 'maxLimitRequestRatio'].exists(rule, variables.range[?rule][?r].hasValue()))
    # What a limit of zero becomes then. Kubernetes 1.38 refuses an init container whose limit is above the pod's.
    - name: neededLimits
      expression: >-
        {{ $defaultLimits }}.transformMap(r, fallback,
          quantity(object.spec.?resources.?limits[?r].orValue('0')).isGreaterThan(quantity('0')) &&
          quantity(object.spec.resources.limits[r]).isLessThan(quantity(variables.range[?'default'][?r].orValue(fallback)))
          ? string(object.spec.resources.limits[r]) : string(variables.range[?'default'][?r].orValue(fallback)))
    - name: stated
      expression: >-
        variables.injected.transformList(n, own, {
          'requests': {{ $defaultRequests }}.transformMap(r, fallback,
            own.?resources.?requests[?r].hasValue(),
            r in variables.needsAmounts && !quantity(own.resources.requests[r]).isGreaterThan(quantity('0'))
            ? string(variables.range.?min[?r].orValue(fallback)) : string(own.resources.requests[r])),
          'limits': {{ $defaultLimits }}.transformMap(r, fallback,
            own.?resources.?limits[?r].hasValue() && !(r in variables.unlimited[n]),
            r in variables.needsAmounts && !quantity(own.resources.limits[r]).isGreaterThan(quantity('0'))
            ? variables.neededLimits[r] : string(own.resources.limits[r]))
        })
    - name: clamped
      expression: >-
        variables.stated.map(own, own.transformMap(kind, amounts, amounts.transformMap(r, amount,
          quantity(amount).isLessThan(quantity(variables.range.?min[?r].orValue(amount))) ? string(variables.range.min[r])
          : quantity(amount).isGreaterThan(quantity(variables.range.?max[?r].orValue(amount))) ? string(variables.range.max[r])
          : amount)))
    # The least requests that the ratios allow, rounded up to thousandths of a cpu or to bytes.
    - name: least
      expression: >-
        variables.clamped.map(own, own['limits'].transformMap(r, limit, variables.range.?maxLimitRequestRatio[?r].hasValue(),
          string(int(quantity(limit).asApproximateFloat() * (r == 'cpu' ? 1000.0 : 1.0) /
            quantity(variables.range.maxLimitRequestRatio[r]).asApproximateFloat() + 0.999999)) + (r == 'cpu' ? 'm' : '')))
    - name: fitted
      expression: >-
        variables.clamped.transformList(n, own, {
          'limits': own['limits'],
          'requests': own['requests'].transformMap(r, request,
            quantity(request).isLessThan(quantity(variables.least[n][?r].orValue(request))) ? variables.least[n][r]
            : quantity(request).isGreaterThan(quantity(own['limits'][?r].orValue(request))) ? own['limits'][r] : request)
        })
    # The requests of all containers in thousandths, for each resource whose pod-level limit the first policy has derived.
    - name: podRequests
      expression: >-
        {{ $defaultLimits }}.transformMap(r, fallback,
          r in object.metadata.?annotations[?'overlay.rustyonions.io/derived-limits'].orValue('').split(',') &&
          object.spec.?resources.?limits[?r].hasValue(),
          {{- include "overlay-operator.aggregate" "requests" | nindent 10 }})
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          variables.at.transformList(n, i, variables.unlimited[n].map(r,
            JSONPatch{op: 'remove', path: '/spec/initContainers/' + string(i) + '/resources/limits/' + r}
          ) + (size(variables.ranges) == 0 ? [] : ['requests', 'limits'].map(kind,
            variables.fitted[n][kind].transformList(r, amount, JSONPatch{
              op: 'add', path: '/spec/initContainers/' + string(i) + '/resources/' + kind + '/' + r, value: amount
            })
          ).flatten())).flatten()
    # The new requests may exceed a derived limit, which would make the pod invalid.
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          variables.podRequests.transformList(r, amount,
            amount > {{ include "overlay-operator.thousandths" (list "object.spec" "limits") }},
            JSONPatch{op: 'add', path: '/spec/resources/limits/' + r, value:
              {{ include "overlay-operator.quantity" "amount" }}
            })
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: {{ printf "%s-limits" $name | quote }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ printf "%s-limits" $name | quote }}
  # The policy is evaluated once for each LimitRange in the namespace of the pod.
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
{{- end }}
