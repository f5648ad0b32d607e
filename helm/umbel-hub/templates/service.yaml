apiVersion: v1
kind: Service
metadata:
  name: {{ include "umbel-hub.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.operatorLabels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: ClusterIP
  selector:
    {{- include "umbel-hub.selector" . | nindent 4 }}
  ports:
    - {name: metrics, port: {{ .Values.service.port }}, targetPort: metrics, protocol: TCP}
{{- with .Values.join }}
{{- if .enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: umbel-join
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.labels" $ | nindent 4 }}
  {{- with .service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .service.type }}
  {{- if ne .service.type "ClusterIP" }}
  {{- with .service.externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  {{- end }}
  {{- if eq .service.type "LoadBalancer" }}
  {{- with .service.loadBalancerClass }}
  loadBalancerClass: {{ . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "umbel-hub.selector" $ | nindent 4 }}
  ports:
    - name: join
      port: {{ .service.port }}
      targetPort: join
      protocol: TCP
      {{- if and .service.nodePort (ne .service.type "ClusterIP") }}
      nodePort: {{ .service.nodePort }}
      {{- end }}
{{- end }}
{{- end }}
