{{- if (.Values.entrance).url }}
{{- $entrance := .Values.entrance }}
{{- $type := include "umbel-hub.entranceType" . }}
{{- $address := (urlParse $entrance.url).host | lower | splitList ":" }}
{{- $host := first $address }}
{{- if regexMatch "^[0-9.]+$" $host }}
{{- fail (printf "entrance.url has the IP address %s: give the entrance a DNS name" $host) }}
{{- end }}
{{- if ne (eq $type "HTTPRoute") (not (empty $entrance.gateway)) }}
{{- fail "entrance.type=HTTPRoute and entrance.gateway=NAMESPACE/NAME belong together: give both or neither" }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  {{- include "umbel-hub.entrance" . | nindent 2 }}
  {{- if and $entrance.annotations (has $type (list "LoadBalancer" "ClusterIP")) }}
  annotations:
    {{- toYaml $entrance.annotations | nindent 4 }}
  {{- end }}
spec:
  selector:
    {{- include "umbel-hub.entranceSelector" . | nindent 4 }}
  {{- if eq $type "LoadBalancer" }}
  type: LoadBalancer
  # The limits for callers that have not joined go by their own addresses.
  externalTrafficPolicy: Local
  {{- with $entrance.className }}
  loadBalancerClass: {{ . | quote }}
  {{- end }}
  {{- end }}
  {{- if include "umbel-hub.entranceEndsTls" . }}
  ports:
    - {name: tunnels, port: {{ rest $address | first | default "443" }}, targetPort: tunnels, protocol: TCP}
  {{- else }}
  ports:
    - {name: tunnels, port: 80, targetPort: tunnels, protocol: TCP, appProtocol: kubernetes.io/ws}
  {{- end }}
{{- if eq $type "Ingress" }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "umbel-hub.entrance" . | nindent 2 }}
  {{- with $entrance.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $entrance.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  tls:
    - hosts: [{{ $host | quote }}]
      secretName: {{ include "umbel-hub.entranceSecret" . | quote }}
  rules:
    - host: {{ $host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: umbel-entrance, port: {name: tunnels}}
{{- else if eq $type "HTTPRoute" }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "umbel-hub.entrance" . | nindent 2 }}
  {{- with $entrance.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs:
    - {namespace: {{ dir $entrance.gateway | quote }}, name: {{ base $entrance.gateway | quote }}}
  hostnames: [{{ $host | quote }}]
  rules:
    - backendRefs:
        - {name: umbel-entrance, port: 80}
{{- end }}
{{- end }}
