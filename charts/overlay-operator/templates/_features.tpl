{{- /*
Switches are "true" or empty. `helm upgrade --reuse-values` doesn't read values.yaml, so a value that an earlier release
lacks has its default here too.
*/ -}}

{{- /* `helm template` knows no kinds, not even Deployment: there, --kube-version decides. */ -}}
{{- define "overlay-operator.injects" -}}
{{- $isServed := .Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy" -}}
{{- $isOffline := not (.Capabilities.APIVersions.Has "apps/v1/Deployment") -}}
{{- $isExpected := and $isOffline (semverCompare ">=1.36.0-0" .Capabilities.KubeVersion.Version) -}}
{{- if and (dig "enabled" true (.Values.injection | default dict)) (or $isServed $isExpected) }}true{{ end -}}
{{- end -}}

{{- define "overlay-operator.requiresSidecars" -}}
{{- if dig "required" true (.Values.injection | default dict) }}{{ include "overlay-operator.injects" . }}{{ end -}}
{{- end -}}

{{- define "overlay-operator.aggregatesRoles" -}}
{{- if and .Values.rbac.create (dig "aggregateClusterRoles" true .Values.rbac) }}true{{ end -}}
{{- end -}}

{{- define "overlay-operator.maxConcurrentUpgrades" -}}
{{- dig "maxConcurrent" 1 (.Values.upgrades | default dict) -}}
{{- end -}}
