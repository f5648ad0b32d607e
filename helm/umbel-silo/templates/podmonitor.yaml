{{- with .Values.podMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "umbel-silo.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "umbel-silo.together" (dict "own" (include "umbel-silo.labels" $) "more" .labels) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "umbel-silo.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .interval }}
{{- end }}
{{- end }}
