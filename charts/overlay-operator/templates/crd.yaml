{{- if .Values.crd.install }}
{{- /* A copy of the file in crds/. The annotation is added as text, because parsing the YAML would turn large
       integers into floating point numbers. */ -}}
{{- $file := "files/overlaynodes.overlay.rustyonions.io.yaml" -}}
{{- /* Helm refuses to adopt a CRD that another release or kubectl installed. Fail first, and say what to do.
       `helm template` has no cluster, so `lookup` returns nothing. */ -}}
{{- $name := "overlaynodes.overlay.rustyonions.io" -}}
{{- with lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" $name }}
{{- $annotations := default dict .metadata.annotations -}}
{{- $labels := default dict .metadata.labels -}}
{{- $release := get $annotations "meta.helm.sh/release-name" -}}
{{- $namespace := get $annotations "meta.helm.sh/release-namespace" -}}
{{- $managedByHelm := eq (get $labels "app.kubernetes.io/managed-by") "Helm" -}}
{{- if not (and $managedByHelm (eq $release $.Release.Name) (eq $namespace $.Release.Namespace)) }}
{{- $owner := "was not installed by helm" -}}
{{- if and $managedByHelm $release }}{{- $owner = printf "belongs to release %s in namespace %s" $release $namespace }}{{- end }}
{{- fail (printf "the CRD %s %s. Either keep it as it is with --set crd.install=false, or let this release manage it:\n  kubectl label --overwrite crd %s app.kubernetes.io/managed-by=Helm\n  kubectl annotate --overwrite crd %s meta.helm.sh/release-name=%s meta.helm.sh/release-namespace=%s\nIf OverlayNodes exist and their operator ran in another namespace, first copy the Secrets overlay-ca and overlay-token-root from there to namespace %s.\n" $name $owner $name $name $.Release.Name $.Release.Namespace $.Release.Namespace) }}
{{- end }}
{{- end }}
{{- $metadata := "\nmetadata:\n" -}}
{{- if not (contains $metadata (.Files.Get $file)) }}
{{- fail (printf "%s has no metadata" $file) }}
{{- end }}
{{- $text := .Files.Get $file -}}
{{- /* Kubernetes 1.29 drops this field, so the CRD in the cluster would always differ from the chart's. */ -}}
{{- if semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version }}
{{- $text = regexReplaceAll "(?m)^ *optionalOldSelf: true\n" $text "" }}
{{- end }}
{{ $text | replace $metadata (printf "%s  annotations:\n    helm.sh/resource-policy: keep\n" $metadata) }}
{{- end }}
