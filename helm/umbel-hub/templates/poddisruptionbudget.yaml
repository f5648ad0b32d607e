{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "umbel-hub.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels:
      {{- include "umbel-hub.selector" . | nindent 6 }}
{{- end }}
