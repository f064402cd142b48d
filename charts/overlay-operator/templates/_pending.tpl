{{- /*
The part of injection.yaml that decides whether the status still lacks the latest change of a pod's entry in spec.sidecar.
operator/api/src/build/pending_entry.rs does the same, and says why: change both.
*/ -}}

{{- /* CEL that is true if an entry, or spec.sidecar itself, allows anything. Takes its expression. */ -}}
{{- define "overlay-operator.hasPermissions" -}}
(['publish', 'subscribe', 'objects'].exists(kind, size({{ . }}[?kind].orValue([])) > 0) ||
  ['read', 'write'].exists(kind, size({{ . }}.?values[?kind].orValue([])) > 0))
{{- end -}}

{{- define "overlay-operator.pendingVariables" -}}
# The pod's entry in the spec, or nothing.
- name: entries
  expression: >-
    params.spec.?sidecar.?applications.orValue([]).filter(e, e.serviceAccount == object.spec.serviceAccountName &&
      e.?namespace.orValue(params.metadata.namespace) == request.namespace)
- name: entry
  expression: variables.entries[0]
- name: isOctetStreamApplied
  expression: >-
    !has(variables.entry.octetStream) ? !has(variables.applications[0].sidecar)
    : variables.applications[0].?sidecar.orValue(variables.sidecar.container).?env.orValue([]).exists(v,
      v.name == 'OVERLAY_OCTET_STREAM' && v.value == string(variables.entry.octetStream).lowerAscii())
# As the status has them: without optional and assumeHandler if they are false.
- name: entryFiles
  expression: >-
    variables.entry.?files.orValue([]).map(f, f.transformMap(field, value, field != 'optional' || value == true,
      field != 'signal' ? value : dyn(value.transformMap(part, setting, part != 'assumeHandler' || setting == true, setting))))
# For each of them, the name of the ConfigMap whose volume it may take over, or ''.
- name: entrySources
  expression: >-
    variables.entryFiles.map(f, (params.spec.?values.?configMaps.orValue([])
      .filter(c, params.metadata.namespace == request.namespace && c.?key.orValue('') == f.key).map(c, string(c.name)) + [''])[0])
- name: invalidFileCount
  expression: >-
    size(variables.entryFiles.transformList(i, f, !has(f.mountPath) && (variables.entrySources[i] == '' ||
      variables.entrySources.exists(j, source, j < i && source == variables.entrySources[i])), i))
- name: hasValidFiles
  expression: size(variables.entryFiles) > variables.invalidFileCount
# An operator before 0.6 has not recorded the list.
- name: isFileListApplied
  expression: >-
    size(variables.entryFiles) > 0 && (!has(variables.files[0].spec) || dyn(variables.entryFiles) == variables.files[0].spec)
- name: areSourcesApplied
  expression: >-
    variables.files[0].?takeovers.orValue([]).all(t,
      t.entry < size(variables.entrySources) && variables.entrySources[t.entry] == t.configMap)
# With an invalid item, an application keeps its previous files. If it has none, it gets the valid items.
- name: areFilesApplied
  expression: >-
    size(variables.files) == 0 ? !variables.hasValidFiles
    : variables.invalidFileCount > 0 || variables.isFileListApplied && variables.areSourcesApplied
- name: chosenAmounts
  expression: >-
    {'limits': variables.entry.?followerResources.?limits.orValue({}),
      'requests': variables.entry.?followerResources.?requests.orValue({})}
- name: areResourcesApplied
  expression: >-
    variables.files.all(f,
      variables.chosenAmounts.all(kind, amounts, amounts.all(r, amount, f.container.?resources[?kind][?r].hasValue() &&
        quantity(string(amount)).compareTo(quantity(string(f.container.resources[kind][r]))) == 0)) &&
      size(f.container.?resources.?limits.orValue({})) == size(variables.chosenAmounts['limits']) &&
      f.?hasChosenResources.orValue(false) == variables.chosenAmounts.exists(kind, amounts, 'cpu' in amounts || 'memory' in amounts) &&
      !(has(f.sidecarResources) && {{ include "overlay-operator.hasPermissions" "variables.entry" | indent 6 | trim }}))
- name: isEntryApplied
  expression: >-
    size(variables.entries) > 0 && variables.isOctetStreamApplied && variables.areFilesApplied && variables.areResourcesApplied
# Whether the spec gives the pod the shared credentials.
- name: staysShared
  expression: >-
    size(variables.entries) == 0 && has(params.spec.sidecar) &&
      {{ include "overlay-operator.hasPermissions" "params.spec.sidecar" | indent 6 | trim }}
# A pod without an entry in the status has the shared credentials there.
- name: isStatusCurrent
  expression: "size(variables.applications) > 0 ? variables.isEntryApplied : variables.staysShared"
# Operators of version 0.1 don't write appliedGeneration.
- name: isSpecApplied
  expression: params.status.?appliedGeneration.orValue(params.metadata.generation) == params.metadata.generation
- name: isEntryPending
  expression: "!variables.isSpecApplied && !variables.isStatusCurrent"
{{- end -}}
