{{- if (.Values.entrance).url }}
{{- $entrance := .Values.entrance }}
{{- $endsTls := include "umbel-hub.entranceEndsTls" . }}
{{- if not .Values.join.enabled }}
{{- fail "entrance.url is set, but join.enabled is false: silos need an invitation to reach the entrance, so set join.enabled=true" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "umbel-hub.entrance" . | nindent 2 }}
spec:
  replicas: 2
  revisionHistoryLimit: 2
  selector:
    matchLabels:
      {{- include "umbel-hub.entranceSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "umbel-hub.together" (dict "own" (include "umbel-hub.entranceLabels" .) "more" (include "umbel-hub.podLabels" . | fromYaml)) | nindent 8 }}
      annotations:
        {{- include "umbel-hub.podAnnotations" . | nindent 8 }}
    spec:
      serviceAccountName: umbel-entrance
      automountServiceAccountToken: true
      {{- include "umbel-hub.podSecurity" . | nindent 6 }}
      {{- include "umbel-hub.placement" . | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "umbel-hub.entranceSelector" . | nindent 14 }}
      containers:
        - name: entrance
          image: {{ include "umbel-hub.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [umbel, hub, entrance]
          args:
            - --listen=0.0.0.0:8443
            - --http=0.0.0.0:8080
            - --join=umbel-entrance-join.{{ .Release.Namespace }}.svc:8445
            - --chart-version={{ .Chart.AppVersion }}
            {{- if $endsTls }}
            - --tls=/etc/umbel/tls
            {{- else }}
            - --proxies={{ $entrance.proxies | default 1 }}
            {{- end }}
          ports:
            - {name: tunnels, containerPort: 8443}
            - {name: metrics, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            initialDelaySeconds: 30
            periodSeconds: 20
            timeoutSeconds: 10
          resources:
            {{- include "umbel-hub.resources" . | nindent 12 }}
          securityContext:
            {{- include "umbel-hub.containerSecurity" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $endsTls }}
            - {name: tls, mountPath: /etc/umbel/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- if $endsTls }}
        - name: tls
          secret: {secretName: {{ include "umbel-hub.entranceSecret" . | quote }}, defaultMode: 0440}
        {{- end }}
---
# These two Services stay inside the cluster, whichever type the entrance has.
apiVersion: v1
kind: Service
metadata:
  name: umbel-entrance-join
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "umbel-hub.selector" . | nindent 4 }}
  ports:
    - {name: join, port: 8445, targetPort: entrance-join, protocol: TCP}
---
apiVersion: v1
kind: Service
metadata:
  name: umbel-entrance-metrics
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.entranceLabels" . | nindent 4 }}
spec:
  selector:
    {{- include "umbel-hub.entranceSelector" . | nindent 4 }}
  ports:
    - {name: metrics, port: 8080, targetPort: metrics, protocol: TCP}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: umbel-entrance
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "umbel-hub.together" (dict "own" (include "umbel-hub.labels" .) "more" .Values.serviceMonitor.labels) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "umbel-hub.entranceSelector" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "umbel-hub.entrance" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "umbel-hub.entranceSelector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - {port: tunnels, protocol: TCP}
    - ports:
        - {port: metrics, protocol: TCP}
      from:
        - namespaceSelector:
            matchLabels:
              {{- include "umbel-hub.metricsNamespaces" . | nindent 14 }}
  egress:
    {{- include "umbel-hub.egressToApi" . | nindent 4 }}
    - ports:
        - {port: 8445, protocol: TCP}
      to:
        - podSelector:
            matchLabels:
              {{- include "umbel-hub.selector" . | nindent 14 }}
    - ports:
        - {port: 8443, protocol: TCP}
      to:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              umbel.dev/component: server
{{- end }}
{{- end }}
