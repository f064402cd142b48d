{{- /*
Values in the types that Kubernetes needs. `--set` and YAML turn 4711 and true into a number and a boolean, also where
they are a name or a label. Helm removes a null only where values.yaml has a default, and in a subchart not always.
*/ -}}

{{- /* A scalar as text. toString would write a large number with an exponent. */ -}}
{{- define "overlay-operator.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else if not (kindIs "invalid" .) }}{{ toJson . }}{{ end -}}
{{- end -}}

{{- /* A list of scalars as a JSON array of strings. */ -}}
{{- define "overlay-operator.textList" -}}
{{- $texts := list -}}
{{- range . }}{{ $texts = append $texts (include "overlay-operator.text" .) }}{{ end -}}
{{- toJson $texts -}}
{{- end -}}

{{- /* Merges a list of maps into a YAML map of strings, without nulls. Later maps win. Empty if there is no entry. */ -}}
{{- define "overlay-operator.textMap" -}}
{{- $texts := dict -}}
{{- range $map := . }}
  {{- range $key, $value := $map }}
    {{- if not (kindIs "invalid" $value) }}{{ $_ := set $texts $key (include "overlay-operator.text" $value) }}{{ end }}
  {{- end }}
{{- end }}
{{- with $texts }}{{ toYaml . }}{{ end -}}
{{- end -}}

{{- /* As a JSON array. */ -}}
{{- define "overlay-operator.namespaces" -}}
{{- include "overlay-operator.textList" .Values.namespaces -}}
{{- end -}}

{{- /* The image reference. Takes a list: the root, and the name of the value with repository, tag and digest. */ -}}
{{- define "overlay-operator.image" -}}
{{- $root := index . 0 }}{{ $name := index . 1 }}{{ $image := get $root.Values $name -}}
{{- $tag := include "overlay-operator.text" $image.tag | default (replace "+" "_" $root.Chart.AppVersion) -}}
{{- if $image.digest -}}
{{- printf "%s@%s" $image.repository $image.digest -}}
{{- else if regexMatch ":[^/]*$" $image.repository -}}
{{- fail (printf "%s.repository ends with a tag: move that to %s.tag" $name $name) -}}
{{- else -}}
{{- printf "%s:%s" $image.repository $tag | replace ":@" "@" -}}
{{- end -}}
{{- end -}}

{{- /* Says which images the user has to name, if any. deploy/registry removes the annotation for the first release. */ -}}
{{- define "overlay-operator.unpublishedImages" -}}
{{- with $registry := get (.Chart.Annotations | default dict | toJson | fromJson) "overlay.rustyonions.io/unpublished-registry" }}
  {{- $defaults := list }}
  {{- range $name := list "image" "daemonImage" }}
    {{- $repository := (get $.Values $name).repository }}
    {{- /* `helm upgrade --reuse-values` keeps the defaults of 0.11. */}}
    {{- if or (hasPrefix (print $registry "/") $repository) (hasPrefix "ghcr.io/rustyonions/" $repository) }}
      {{- $defaults = append $defaults (print $name ".repository") }}
    {{- end }}
  {{- end }}
  {{- with $defaults -}}
This project has published no images. Set {{ join " and " . }} to images that you have built.
  {{- end }}
{{- end }}
{{- end -}}

{{- /* Of the operator's container, and that of the test. */ -}}
{{- define "overlay-operator.resources" -}}
{{- $resources := dict -}}
{{- range $key, $value := .Values.resources }}
  {{- if kindIs "map" $value }}{{ $value = include "overlay-operator.textMap" (list $value) | fromYaml }}{{ end }}
  {{- with $value }}{{ $_ := set $resources $key . }}{{ end }}
{{- end }}
{{- toYaml $resources -}}
{{- end -}}

{{- /* The fields of a pod's spec that the operator and the test have in common. */ -}}
{{- define "overlay-operator.podSettings" -}}
serviceAccountName: {{ include "overlay-operator.serviceAccountName" . | quote }}
automountServiceAccountToken: true
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range $secret := . }}
  {{- if kindIs "map" $secret }}{{ $secret = $secret.name }}{{ end }}
  - name: {{ include "overlay-operator.text" $secret | quote }}
  {{- end }}
{{- end }}
{{- with include "overlay-operator.textMap" (list .Values.nodeSelector) }}
nodeSelector:
  {{- . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- range . }}
  {{- $texts := include "overlay-operator.textMap" (list (omit . "tolerationSeconds")) | fromYaml }}
  - {{ merge (pick . "tolerationSeconds") $texts | toJson }}
  {{- end }}
{{- end }}
{{- end -}}
