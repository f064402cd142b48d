{{- if include "overlay-operator.hasAlerts" . }}
{{- $settings := .Values.monitoring.alerts | default dict }}
{{- $group := first (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
{{- $disabled := $settings.disabled | default list }}
{{- $rules := list }}
{{- range $rule := $group.rules }}
  {{- if $rule.labels.namespace }}{{ $_ := set $rule.labels "namespace" $.Release.Namespace }}{{ end }}
  {{- $_ := set $rule "labels" (include "overlay-operator.textMap" (list $rule.labels $settings.labels) | fromYaml) }}
  {{- /* The leader of another installation must not stand in for this one's. */}}
  {{- $_ := set $rule "expr" (replace "overlay_operator_leader" (printf "overlay_operator_leader{namespace=%q}" $.Release.Namespace) $rule.expr) }}
  {{- with $settings.runbookUrl }}
    {{- $_ := set $rule.annotations "runbook_url" (printf "%s#%s" . (lower $rule.alert)) }}
  {{- end }}
  {{- if has $rule.alert $disabled }}
    {{- $disabled = without $disabled $rule.alert }}
  {{- else }}
    {{- $rules = append $rules $rule }}
  {{- end }}
{{- end }}
{{- with $disabled }}
  {{- fail (printf "monitoring.alerts.disabled: there is no alert %s. RUNBOOK.md has their names" (first .)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "overlay-operator.metadata" (list . (include "overlay-operator.fullname" .) .Values.monitoring.labels) }}
spec:
  groups:
    - name: {{ $group.name }}
      rules:
        {{- toYaml $rules | nindent 8 }}
{{- end }}
