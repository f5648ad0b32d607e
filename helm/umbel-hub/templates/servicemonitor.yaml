{{- with .Values.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "umbel-hub.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.together" (dict "own" (include "umbel-hub.labels" $) "more" .labels) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "umbel-hub.selector" $ | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .interval }}
---
# Scrapes the servers of jobs in all namespaces. Their metrics name their job.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: umbel-servers
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.together" (dict "own" (include "umbel-hub.labels" $) "more" .labels) | nindent 4 }}
spec:
  namespaceSelector:
    any: true
  selector:
    matchLabels:
      umbel.dev/component: metrics
  endpoints:
    - port: metrics
      interval: {{ .interval }}
{{- end }}
{{- end }}
