{{- define "pgproxy.name" -}}
{{ ternary .Release.Name (printf "%s-pgproxy" .Release.Name) (contains "pgproxy" .Release.Name) }}
{{- end }}

{{- define "pgproxy.selector" -}}
app.kubernetes.io/name: pgproxy
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "pgproxy.metadata" -}}
name: {{ include "pgproxy.name" . }}
namespace: {{ quote .Release.Namespace }}
labels:
  {{- include "pgproxy.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* pgproxy.port takes a key and its address, and returns the port. */}}
{{- define "pgproxy.port" -}}
{{- $address := toString (last .) }}
{{- if not (regexMatch `^(\*|0\.0\.0\.0|\[::\])?:[0-9]+$` $address) }}
{{- fail (printf "config.%s must have the form *:PORT, so that Kubernetes can reach it, but is %q" (first .) $address) }}
{{- end }}
{{- regexFind "[0-9]+$" $address }}
{{- end }}

{{/* pgproxy.drainSeconds returns listen.drain in seconds. */}}
{{- define "pgproxy.drainSeconds" -}}
{{- $drain := toString .Values.config.listen.drain }}
{{- if not (regexMatch "^[0-9]+(s|m|min|h)$" $drain) }}
{{- fail (printf "config.listen.drain must be a whole number of s, m, min or h, such as 90s, but is %q" $drain) }}
{{- end }}
{{- mul (atoi (regexFind "^[0-9]+" $drain)) (get (dict "s" 1 "m" 60 "min" 60 "h" 3600) (regexFind "[a-z]+" $drain)) }}
{{- end }}
