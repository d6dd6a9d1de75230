{{- $config := .Values.config }}
{{- if not (has $config.failover.mode (list "external" "patroni")) }}
{{- fail "config.failover.mode must be external or patroni, because the pods cannot manage servers" }}
{{- end }}
{{- range list "agent" "watchdog" "vip" "data_dir" }}
{{- if hasKey $config . }}
{{- fail (printf "remove config.%s, because the pods are independent proxies without permanent storage" .) }}
{{- end }}
{{- end }}
{{- range list "auth" "metrics" }}
{{- if not (hasKey (get $config . | default dict) "networks") }}
{{- fail (printf "set config.%s.networks, or upgrade with --reset-then-reuse-values; {all} keeps the access of releases before 1.6.0" .) }}
{{- end }}
{{- end }}
{{- if not (or $config.backends $config.failover.patroni $config.clusters) }}
{{- fail "set config.backends or config.failover.patroni, as in values-cloudnativepg.yaml and values-patroni.yaml" }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "pgproxy.metadata" . | nindent 2 }}
data:
  pgproxy.yaml: |
    {{- toYaml $config | nindent 4 }}
  {{- range $name, $text := .Values.files }}
  {{ quote $name }}: {{ quote $text }}
  {{- end }}
