apiVersion: v1
kind: Service
metadata:
  {{- include "pgproxy.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  sessionAffinity: {{ .Values.service.sessionAffinity }}
  selector:
    {{- include "pgproxy.selector" . | nindent 4 }}
  ports:
    - name: postgres
      port: {{ .Values.service.port }}
      targetPort: postgres
    {{- if .Values.config.listen.read_only }}
    - name: read-only
      port: {{ .Values.service.readOnlyPort }}
      targetPort: read-only
    {{- end }}
