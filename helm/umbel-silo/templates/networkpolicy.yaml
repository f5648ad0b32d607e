{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "umbel-silo.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-silo.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
      app.kubernetes.io/part-of: umbel
  policyTypes: [Ingress, Egress]
  {{- with .Values.networkPolicy.metricsNamespaces }}
  ingress:
    - ports:
        - {port: metrics, protocol: TCP}
      from:
        - namespaceSelector:
            matchLabels:
              {{- toYaml . | nindent 14 }}
  {{- end }}
  egress:
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
        # OpenShift's name service listens there, and a policy sees the pod's port.
        - {port: 5353, protocol: UDP}
        - {port: 5353, protocol: TCP}
    {{- range $name, $value := .Values.env }}
    {{- if has (lower $name) (list "grpc_proxy" "https_proxy" "http_proxy") }}
    # The proxy that env.{{ $name }} names.
    - ports:
        {{- if kindIs "map" $value }}
        - {port: {{ $.Values.networkPolicy.proxyPort | default nil | required (printf "env.%s comes from a Secret, so the chart cannot read the proxy's port: set networkPolicy.proxyPort" $name) }}, protocol: TCP}
        {{- else }}
        - {port: {{ regexFind ":[0-9]+/?$" $value | trimAll ":/" | default "80" }}, protocol: TCP}
        {{- end }}
    {{- end }}
    {{- end }}
    {{- $places := list .Values.networkPolicy.apiServer .Values.networkPolicy.hub }}
    {{- if include "umbel-silo.hasOutlet" . }}
    {{- /* The port of the entrance's URL, and that of its pods, which a policy sees in the hub's own cluster. */}}
    {{- $port := (.Values.join.bundle | fromYaml).url | default "" | toString | regexFind ":[0-9]+/?$" | trimAll ":/" }}
    {{- $ports := list ($port | default "443") "8443" | uniq }}
    {{- $places = append $places (dict "ports" $ports "cidrs" .Values.networkPolicy.hub.cidrs) }}
    {{- end }}
    {{- range $places }}
    - ports:
        {{- range .ports }}
        - {port: {{ . }}, protocol: TCP}
        {{- end }}
      {{- with .cidrs }}
      to:
        {{- range . }}
        - ipBlock: {cidr: {{ . | quote }}}
        {{- end }}
      {{- end }}
    {{- end }}
{{- end }}
