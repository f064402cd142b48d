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
# Adds the sidecar to new pods with the label overlay.rustyonions.io/sidecar: NAME. The operator keeps what to add in
# the status of the OverlayNode NAME, so pods get it also while no operator runs.
# operator/src/inject does the same: change both.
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
    - name: hostNetwork
      expression: has(object.spec.hostNetwork) && object.spec.hostNetwork
    - name: containers
      expression: object.spec.containers + object.spec.?initContainers.orValue([])
    - name: pullSecrets
      expression: >-
        variables.sidecar.?imagePullSecrets.orValue([])
          .filter(s, !object.spec.?imagePullSecrets.orValue([]).exists(own, own.?name.orValue('') == s.name))
    # The resources that decide a pod's class, each with the sidecar's limit if it needs one and has none.
    - name: defaultLimits
      expression: {{ quote $defaultLimits }}
    # The sidecar adds nothing to pod-level resources, nor to a BestEffort pod unless its resources were chosen.
    - name: isNeutral
      expression: >-
        ['requests', 'limits'].exists(kind, size(object.spec.?resources[?kind].orValue({})) > 0) ||
        ['requests', 'limits'].all(kind, variables.defaultLimits.all(r,
          !params.spec.?sidecar.?resources[?kind][?r].hasValue() &&
          variables.containers.all(c, !quantity(c.?resources[?kind][?r].orValue('0')).isGreaterThan(quantity('0')))))
    - name: isGuaranteed
      expression: >-
        variables.containers.all(c, variables.defaultLimits.all(r,
          quantity(c.?resources.?limits[?r].orValue('0')).isGreaterThan(quantity('0')) &&
          quantity(c.resources.limits[r]).compareTo(quantity(c.resources.requests[r])) == 0))
    # The sidecar states whatever all other containers state, since a ResourceQuota may demand it of each. Unlike a
    # missing amount, a zero gets no default from a LimitRange, and keeps the pod-level defaults. '' is no amount.
    - name: limits
      expression: >-
        variables.defaultLimits.transformMap(r, fallback,
          !variables.isNeutral && variables.sidecar.container.?resources.?limits[?r].hasValue()
          ? string(variables.sidecar.container.resources.limits[r])
          : !variables.containers.all(c, c.?resources.?limits[?r].hasValue()) ? ''
          : variables.isNeutral ? '0'
          : quantity(variables.sidecar.container.?resources.?requests[?r].orValue('0')).isGreaterThan(quantity(fallback))
          ? string(variables.sidecar.container.resources.requests[r]) : fallback)
    - name: requests
      expression: >-
        variables.limits.transformMap(r, limit,
          variables.isNeutral ? (variables.containers.all(c, c.?resources.?requests[?r].hasValue()) ? '0' : '')
          : variables.isGuaranteed ? limit : string(variables.sidecar.container.?resources.?requests[?r].orValue('')))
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
              : string(variables.credentials.?sidecar.orValue(variables.credentials).hash)
          }]
    # Kubernetes expands $(OVERLAY_URL) only in later variables.
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          variables.hostNetwork ? [] : ['containers', 'initContainers'].map(kind,
            object.spec[?kind].orValue([]).transformList(i, c,
              {{- $path := "'/spec/' + kind + '/' + string(i)" }}
              {{- include "overlay-operator.put" (list "c" $path "env" "name" "variables.sidecar.env" "string(n)") | nindent 14 }} +
              {{- include "overlay-operator.put" (list "c" $path "volumeMounts" "mountPath" "variables.sidecar.volumeMounts" "'-'") | nindent 14 }}
            ).flatten()
          ).flatten()
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          variables.hostNetwork ? [] :
          {{- include "overlay-operator.put" (list "object.spec" "'/spec'" "volumes" "name" "variables.credentials.volumes" "'-'") | nindent 10 }} +
          {{- include "overlay-operator.put" (list "object.spec" "'/spec'" "imagePullSecrets" "name" "variables.pullSecrets" "'-'") | nindent 10 }} +
          {{- include "overlay-operator.put" (list "object.spec" "'/spec'" "initContainers" "name" "[variables.sidecar.container]" "'0'") | nindent 10 }} +
          variables.applications.filter(a, has(a.sidecar)).map(a,
            JSONPatch{op: 'add', path: '/spec/initContainers/0/env', value: a.sidecar.env}) +
          ['requests', 'limits'].map(kind,
            [JSONPatch{
              op: 'add', path: '/spec/initContainers/0/resources/' + kind,
              value: variables.sidecar.container.?resources[?kind].orValue({})
                .transformMap(r, amount, !(r in variables.defaultLimits), amount)
            }] + (kind == 'limits' ? variables.limits : variables.requests).transformList(r, amount, amount != '',
              JSONPatch{op: 'add', path: '/spec/initContainers/0/resources/' + kind + '/' + r, value: amount})
          ).flatten()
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
# Moves the cpu and memory of an injected sidecar to the nearest amounts that a LimitRange allows. A policy has one kind
# of parameter, so this is a second one. operator/src/inject/resources.rs does the same: change both.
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
    # The index of the sidecar, or nothing.
    - name: at
      expression: >-
        !object.metadata.?annotations[?'overlay.rustyonions.io/sidecar-status'].hasValue() ? [] :
        object.spec.?initContainers.orValue([]).transformList(i, c, c.name == 'overlay-sidecar', i)
    - name: sidecar
      expression: object.spec.initContainers[variables.at[0]]
    # A LimitRange has at most one of each type.
    - name: ranges
      expression: params.spec.?limits.orValue([]).filter(range, range.type == 'Container')
    - name: range
      expression: variables.ranges[0]
    # The resources whose default limit a Burstable sidecar gives up, since the sum of all limits is too much for a pod.
    - name: unlimited
      expression: >-
        {{ $defaultLimits }}.transformList(r, fallback,
          variables.sidecar.?resources.?limits[?r].orValue('') == fallback &&
          variables.sidecar.?resources.?requests[?r].orValue('') != fallback &&
          params.spec.?limits.orValue([]).exists(range, range.type == 'Pod' && range.?max[?r].hasValue() &&
            (object.spec.containers + object.spec.initContainers)
              .map(c, quantity(c.?resources.?limits[?r].orValue('0')).asApproximateFloat()).sum() >
            quantity(range.max[r]).asApproximateFloat()),
          r)
    # A zero means no amount, which a minimum or a ratio doesn't allow.
    - name: needsAmounts
      expression: >-
        {{ $defaultLimits }}.filter(r, ['min', 'maxLimitRequestRatio'].exists(rule, variables.range[?rule][?r].hasValue()))
    - name: stated
      expression: >-
        {
          'requests': {{ $defaultRequests }}.transformMap(r, fallback,
            variables.sidecar.?resources.?requests[?r].hasValue(),
            r in variables.needsAmounts && !quantity(variables.sidecar.resources.requests[r]).isGreaterThan(quantity('0'))
            ? string(variables.range.?min[?r].orValue(fallback)) : string(variables.sidecar.resources.requests[r])),
          'limits': {{ $defaultLimits }}.transformMap(r, fallback,
            variables.sidecar.?resources.?limits[?r].hasValue() && !(r in variables.unlimited),
            r in variables.needsAmounts && !quantity(variables.sidecar.resources.limits[r]).isGreaterThan(quantity('0'))
            ? string(variables.range[?'default'][?r].orValue(fallback)) : string(variables.sidecar.resources.limits[r]))
        }
    - name: clamped
      expression: >-
        variables.stated.transformMap(kind, amounts, amounts.transformMap(r, amount,
          quantity(amount).isLessThan(quantity(variables.range.?min[?r].orValue(amount))) ? string(variables.range.min[r])
          : quantity(amount).isGreaterThan(quantity(variables.range.?max[?r].orValue(amount))) ? string(variables.range.max[r])
          : amount))
    # The least requests that the ratios allow, rounded up to thousandths of a cpu or to bytes.
    - name: least
      expression: >-
        variables.clamped['limits'].transformMap(r, limit, variables.range.?maxLimitRequestRatio[?r].hasValue(),
          string(int(quantity(limit).asApproximateFloat() * (r == 'cpu' ? 1000.0 : 1.0) /
            quantity(variables.range.maxLimitRequestRatio[r]).asApproximateFloat() + 0.999999)) + (r == 'cpu' ? 'm' : ''))
    - name: fitted
      expression: >-
        {
          'limits': variables.clamped['limits'],
          'requests': variables.clamped['requests'].transformMap(r, request,
            quantity(request).isLessThan(quantity(variables.least[?r].orValue(request))) ? variables.least[r]
            : quantity(request).isGreaterThan(quantity(variables.clamped['limits'][?r].orValue(request)))
            ? variables.clamped['limits'][r] : request)
        }
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          size(variables.at) == 0 ? [] : variables.unlimited.map(r,
            JSONPatch{op: 'remove', path: '/spec/initContainers/' + string(variables.at[0]) + '/resources/limits/' + r}
          ) + (size(variables.ranges) == 0 ? [] : ['requests', 'limits'].map(kind,
            variables.fitted[kind].transformList(r, amount, JSONPatch{
              op: 'add', path: '/spec/initContainers/' + string(variables.at[0]) + '/resources/' + kind + '/' + r,
              value: amount
            })
          ).flatten())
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
