{{- if eq (include "umbel-hub.apiAuthorities" .) "/etc/umbel/api/ca.crt" }}
# The authorities with which silos verify the API server at join.apiUrl.
apiVersion: v1
kind: ConfigMap
metadata:
  name: umbel-hub-api-authorities
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.labels" . | nindent 4 }}
data:
  ca.crt: {{ .Values.join.apiAuthorities | quote }}
{{- end }}
