{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "umbel-hub.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "umbel-hub.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - {port: metrics, protocol: TCP}
      from:
        - namespaceSelector:
            matchLabels:
              {{- include "umbel-hub.metricsNamespaces" . | nindent 14 }}
    {{- if .Values.join.enabled }}
    # Silos may connect from anywhere.
    - ports:
        - {port: join, protocol: TCP}
    {{- end }}
    {{- if (.Values.entrance).url }}
    # This port has no rate limit of its own, because the entrance counts the callers.
    - ports:
        - {port: entrance-join, protocol: TCP}
      from:
        - podSelector:
            matchLabels:
              {{- include "umbel-hub.entranceSelector" . | nindent 14 }}
    {{- end }}
  egress:
    {{- include "umbel-hub.egressToApi" . | nindent 4 }}
    # The operator calls the admin port of each job's server.
    - ports:
        - {port: 9443, protocol: TCP}
      to:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              umbel.dev/component: server
---
# The uninstall hook and the test reach the API server, and nobody reaches them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: umbel-hub-hooks
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: umbel-hub-hook
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  policyTypes: [Ingress, Egress]
  egress:
    {{- include "umbel-hub.egressToApi" . | nindent 4 }}
{{- end }}
