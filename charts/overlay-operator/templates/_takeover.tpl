{{- /*
The parts of injection.yaml that point a pod's own mounts of a ConfigMap at the follower's files, and let the follower signal
the program. operator/src/commands/inject/takeover.rs does the same, and says why: change both.
*/ -}}

{{- define "overlay-operator.takeoverVariables" -}}
# The mounts of all containers. A whole one has no subPath.
- name: podMounts
  expression: >-
    ['containers', 'initContainers'].map(kind, object.spec[?kind].orValue([]).transformList(i, c,
      c.?volumeMounts.orValue([]).transformList(j, m, {
        'container': dyn(c.name), 'volume': dyn(m.name), 'path': dyn(m.mountPath),
        'folder': dyn(m.mountPath + (m.mountPath.endsWith('/') ? '' : '/')),
        'pointer': dyn('/spec/' + kind + '/' + string(i) + '/volumeMounts/' + string(j)),
        'isWhole': dyn(m.?subPath.orValue('') == '' && m.?subPathExpr.orValue('') == '')
      })).flatten()).flatten()
# The volumes that have one ConfigMap and nothing else.
- name: configMapVolumes
  expression: >-
    object.spec.?volumes.orValue([]).map(v, has(v.configMap) ||
      has(v.projected) && has(v.projected.sources) && v.projected.sources != null &&
      size(v.projected.sources) == 1 && has(v.projected.sources[0].configMap), {
        'name': dyn(v.name), 'source': dyn(has(v.configMap) ? v.configMap : v.projected.sources[0].configMap),
        'mode': dyn((has(v.configMap) ? v.configMap : v.projected).?defaultMode.orValue(420))
      })
# Those that the program could still read and run if their files were the follower's: by fsGroup, or since others may.
- name: readableVolumes
  expression: >-
    variables.configMapVolumes.filter(v, object.spec.?securityContext.?fsGroup.hasValue() ||
      (size(v.source.?items.orValue([])) == 0 ? [v.mode] : v.source.items.map(item, item.?mode.orValue(v.mode)))
        .all(mode, mode / 4 % 2 == 1 && mode / 64 % 2 <= mode % 2))
# For each entry: the one volume that it takes, if any, and the volumes that have mounts with subPath.
- name: claims
  expression: >-
    variables.files.map(f, f.?takeovers.orValue([])).flatten().map(t, {
      'takeover': dyn(t), 'volume': dyn('overlay-files-' + string(t.entry)), 'path': dyn('/originals/' + string(t.entry)),
      'taken': dyn(variables.readableVolumes.filter(v, v.source.?name.orValue('') == t.configMap &&
        variables.podMounts.exists(m, m.volume == v.name && m.isWhole && (!has(t.mountPath) || m.folder == t.mountPath + '/'))
      ).transformList(n, v, n == 0, v)),
      'pinned': dyn(variables.configMapVolumes.filter(v, v.source.?name.orValue('') == t.configMap &&
        variables.podMounts.exists(m, m.volume == v.name && !m.isWhole)))
    }).filter(c, size(c.taken) > 0 || !has(c.takeover.mountPath))
# The folders of the entries that take over no volume.
- name: fileMounts
  expression: >-
    variables.files.map(f, f.volumeMounts).flatten().filter(own, !variables.claims.exists(c, c.volume == own.name))
# What each container of the pod gets.
- name: mounts
  expression: variables.sidecar.volumeMounts + variables.fileMounts
# For each claim, the mounts that get the follower's files.
- name: claimedMounts
  expression: variables.claims.map(c, variables.podMounts.filter(m, m.isWhole && c.taken.exists(v, v.name == m.volume)))
# The claims for which the follower gets volumes from the kubelet.
- name: claimsWithOriginal
  expression: variables.claims.filter(c, size(c.taken) + size(c.pinned) > 0)
# Whether the user has given the pod a Secret or a ConfigMap that stays with the kubelet.
- name: hasOtherInputs
  expression: >-
    object.spec.?volumes.orValue([]).exists(v,
      (has(v.secret) || has(v.configMap) || has(v.projected) && has(v.projected.sources) && v.projected.sources != null &&
        v.projected.sources.exists(source, has(source.secret) || has(source.configMap))) &&
      !v.name.startsWith('kube-api-access') && !variables.credentials.volumes.exists(own, own.name == v.name) &&
      !variables.claims.exists(c, c.taken.exists(taken, taken.name == v.name)))
# For each claim, the JSON that the follower is told.
- name: claimSettings
  expression: >-
    variables.claims.transformList(n, c,
      '{"entry":' + string(c.takeover.entry) + ',"isMounted":' + string(size(c.taken) > 0) +
      (size(c.taken) + size(c.pinned) == 0 ? '' :
        ',"volume":{"path":"' + c.path + '","configMap":"' + c.takeover.original +
        '","optional":' + string(c.taken.all(v, v.source.?optional.orValue(false))) +
        ',"defaultMode":' + string(size(c.taken) > 0 ? c.taken[0].mode : 420) +
        ',"items":[' + c.taken.map(v, v.source.?items.orValue([]).map(item,
          '{"key":' + strings.quote(item.key) + ',"path":' + strings.quote(item.path) +
          ',"mode":' + string(item.?mode.orValue(v.mode)) + '}')).flatten().join(',') +
        '],"mountPoints":[' + variables.claimedMounts[n].map(outer,
          (variables.podMounts.map(m, m.container == outer.container, string(m.folder)) +
            variables.mounts.map(m, string(m.mountPath) + '/'))
          .filter(folder, folder != outer.folder && folder.startsWith(outer.folder))
          .map(folder, strings.quote(folder.substring(size(outer.folder))))).flatten().join(',') +
        ']' + (!has(c.takeover.templateList) ? '' :
          ',"latest":{"path":"/latest/' + string(c.takeover.entry) + '","templateList":"/templates/' + string(c.takeover.entry) +
          '","hasOtherInputs":' + string(variables.hasOtherInputs) + '}') +
        '}') +
      '}')
{{- end -}}

{{- /* The patches that use the pod's own indexes, and so come first. */ -}}
{{- define "overlay-operator.redirectMounts" -}}
variables.claims.transformList(n, c, variables.claimedMounts[n].map(m, [
  JSONPatch{op: 'add', path: m.pointer + '/name', value: c.volume},
  JSONPatch{op: 'add', path: m.pointer + '/subPath', value: 'live'},
  JSONPatch{op: 'add', path: m.pointer + '/readOnly', value: true}
]).flatten()).flatten() +
variables.files.map(f, f.?takeovers.orValue([])).flatten().filter(t, t.original != t.configMap && !has(t.templateList)).map(t,
  object.spec.?volumes.orValue([]).transformList(i, v,
    ((v.?configMap.?name.orValue('') == t.configMap ? [''] : []) +
      (has(v.projected) && has(v.projected.sources) && v.projected.sources != null ? v.projected.sources : [])
        .transformList(j, source, source.?configMap.?name.orValue('') == t.configMap, '/projected/sources/' + string(j))
    ).map(within, JSONPatch{op: 'add', path: '/spec/volumes/' + string(i) + within + '/configMap/name', value: t.original})
  ).flatten()
).flatten()
{{- end -}}

{{- /* The patches for a pod whose second init container is the follower. */ -}}
{{- define "overlay-operator.equipFollower" -}}
variables.claimsWithOriginal.map(c, (
  [{'suffix': '-original', 'folder': '/originals/', 'configMap': string(c.takeover.original)}] +
  (!has(c.takeover.templateList) ? [] : [
    {'suffix': '-latest', 'folder': '/latest/', 'configMap': string(c.takeover.configMap)},
    {'suffix': '-templates', 'folder': '/templates/', 'configMap': string(c.takeover.templateList)}
  ])).map(own, [
    JSONPatch{op: 'add', path: '/spec/volumes/-', value: {'name': dyn(c.volume + own.suffix), 'configMap': dyn({
      'name': dyn(own.configMap),
      'optional': dyn(has(c.takeover.templateList) ||
        c.takeover.original == c.takeover.configMap && c.taken.all(v, v.source.?optional.orValue(false)))
    })}},
    JSONPatch{op: 'add', path: '/spec/initContainers/1/volumeMounts/-', value: {
      'name': dyn(c.volume + own.suffix), 'mountPath': dyn(own.folder + string(c.takeover.entry)), 'readOnly': dyn(true)
    }}
  ]).flatten()
).flatten() +
(size(variables.claims) == 0 ? [] : [JSONPatch{op: 'add', path: '/spec/initContainers/1/env/-', value: {
  'name': 'OVERLAY_TAKEOVERS', 'value': '[' + variables.claimSettings.join(',').replace('$', '$$') + ']'
}}]) +
(!variables.claimsWithOriginal.exists(c, has(c.takeover.templateList)) ? [] : [
  {'name': 'OVERLAY_POD_TEMPLATE_HASH', 'field': "metadata.labels['pod-template-hash']"},
  {'name': 'OVERLAY_CONTROLLER_REVISION_HASH', 'field': "metadata.labels['controller-revision-hash']"}
].map(hash, JSONPatch{op: 'add', path: '/spec/initContainers/1/env/-', value: {
  'name': dyn(hash.name), 'valueFrom': dyn({'fieldRef': {'fieldPath': hash.field}})
}})) +
variables.files.filter(f, has(f.sidecarResources) && size(variables.claims) > 0).map(f,
  JSONPatch{op: 'remove', path: '/spec/initContainers/0/startupProbe'}) +
variables.files.filter(f, has(f.signal)).map(f,
  [JSONPatch{op: 'add', path: '/spec/shareProcessNamespace', value: true}] +
  (object.spec.?shareProcessNamespace.orValue(true) ? [] : [
    JSONPatch{op: 'add', path: '/metadata/annotations/overlay.rustyonions.io~1process-sharing', value: 'overridden'}
  ]) +
  [f.signal.?user.orValue(object.spec.containers[0].?securityContext.?runAsUser.orValue(
    object.spec.?securityContext.?runAsUser.orValue(-1)))].filter(user, user >= 0).map(user, [
      JSONPatch{op: 'add', path: '/spec/initContainers/1/securityContext/runAsUser', value: user},
      JSONPatch{op: 'add', path: '/spec/initContainers/1/securityContext/runAsNonRoot', value: user != 0}
    ]).flatten()
).flatten()
{{- end -}}
