{{- /* CEL for amounts of the resource `r`. They are whole thousandths, since CEL can't turn a quantity into text. */ -}}

{{- /* An amount of a container or of a pod's spec. Takes a list: an expression for that, and "requests" or "limits". */ -}}
{{- define "overlay-operator.thousandths" -}}
int(quantity({{ index . 0 }}.?resources.?{{ index . 1 }}[?r].orValue('0')).asApproximateFloat() * 1000.0 + 0.5)
{{- end -}}

{{- /*
The highest sum of the amounts of containers that run at the same time. An init container runs beside the native sidecars
before it. Takes "requests" or "limits".
*/ -}}
{{- define "overlay-operator.aggregate" -}}
{{- $amount := include "overlay-operator.thousandths" (list "c" .) -}}
{{- $initContainers := "object.spec.?initContainers.orValue([])" -}}
{{- $isSidecar := "c.?restartPolicy.orValue('') == 'Always'" -}}
([(object.spec.containers + {{ $initContainers }}.filter(c, {{ $isSidecar }}))
  .map(c, {{ $amount }}).sum()] +
{{ $initContainers }}.transformList(last, lastContainer,
  {{ $initContainers }}.transformList(n, c, n == last || n < last && {{ $isSidecar }},
    {{ $amount }}).sum())).max()
{{- end -}}

{{- /* The text of an amount. Takes the name of its variable. */ -}}
{{- define "overlay-operator.quantity" -}}
{{ . }} % 1048576000 == 0 ? string({{ . }} / 1048576000) + 'Mi' : {{ . }} % 1000 == 0 ? string({{ . }} / 1000) : string({{ . }}) + 'm'
{{- end -}}
