{{- with .Values.dashboards }}
{{- if .enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "umbel-silo.name" $ }}-dashboard
  namespace: {{ .namespace | default $.Release.Namespace | quote }}
  labels:
    {{- include "umbel-silo.together" (dict "own" (include "umbel-silo.labels" $) "more" .labels) | nindent 4 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  umbel-silo.json: |-
    {{- $.Files.Get "dashboards/umbel-silo.json" | nindent 4 }}
{{- end }}
{{- end }}
