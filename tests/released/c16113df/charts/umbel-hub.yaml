# Values for the chart of this release.
global: {}
image: {repository: registry.local/umbel-control, tag: '', digest: '', pullPolicy: IfNotPresent}
imagePullSecrets:
- {name: registry}
trustDomain: umbel.local
crds: {enabled: true, keep: true}
uninstall: {enabled: true, timeoutSeconds: 240}
resources:
  requests: {cpu: 50m, memory: 128Mi}
  limits: {memory: 512Mi}
podLabels: {team: ml}
podAnnotations: {example.org/note: a}
nodeSelector: {pool: system}
tolerations:
- {key: system, operator: Exists, effect: NoSchedule}
affinity:
  nodeAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 1
      preference:
        matchExpressions:
        - {key: zone, operator: Exists}
priorityClassName: system
env: {HTTPS_PROXY: 'http://proxy:3128'}
serviceAccount:
  create: true
  name: ''
  annotations: {}
rbac:
  create: true
  heartbeatReaders: [authors]
service:
  port: 8080
  annotations: {}
join:
  enabled: true
  url: https://hub.example.org:8444
  apiUrl: https://hub.example.org:6443
  service:
    type: NodePort
    port: 8444
    nodePort: 30844
    annotations: {}
podDisruptionBudget: {enabled: true, maxUnavailable: 1}
networkPolicy:
  enabled: true
  metricsNamespaces: {name: monitoring}
  apiServer:
    ports: [443, 6443]
    cidrs: [10.0.0.1/32]
tracing:
  endpoint: http://collector.observability:4318
  headersSecret: otlp
  namespace: observability
  cidrs: [10.0.0.0/8]
  ports: [4318]
serviceMonitor:
  enabled: true
  labels: {release: prometheus}
  interval: 30s
prometheusRule:
  enabled: true
  labels: {release: prometheus}
dashboards:
  enabled: true
  labels: {grafana_dashboard: '1'}
  annotations: {folder: Umbel}
  namespace: monitoring
alerts:
  runbooks: docs/runbooks/
  roundPastDeadline: {enabled: true, for: 1m, severity: critical, graceSeconds: 60}
  roundsAbandoned: {enabled: true, for: 0m, severity: critical, rounds: 3, endedSeconds: 3600}
  updatesRejected: {enabled: true, for: 5m, severity: warning, ratio: 0.2, window: 1h}
  waitingForSilos: {enabled: true, for: 15m, severity: warning}
  checkpointOld: {enabled: true, for: 1m, severity: critical, rounds: 2}
  jobFailed: {enabled: true, for: 0m, severity: critical, endedSeconds: 3600}
  serverNotReady: {enabled: true, for: 10m, severity: critical}
  updatesHeldWhileIdle: {enabled: true, for: 5m, severity: critical, bytes: 0}
  metricsWithheld: {enabled: true, for: 0m, severity: warning, rounds: 10, endedSeconds: 3600}
  certificateExpires: {enabled: true, for: 5m, severity: critical, hours: 6}
  authorityExpires: {enabled: true, for: 1h, severity: warning, days: 30}
  reconcileErrors: {enabled: true, for: 5m, severity: warning, errors: 5, window: 15m}
  siloUnknown: {enabled: true, for: 5m, severity: warning, silos: 0}
  operatorDeaf: {enabled: true, for: 2m, severity: critical, seconds: 120}
  operatorAbsent: {enabled: true, for: 10m, severity: critical}
  silosMissing: {enabled: true, for: 10m, rounds: 3, severity: warning}
  labels: {team: research}
  roundsLackSilos: {enabled: true, for: 10m, severity: warning, endedSeconds: 1800}
  operatorRestarts: {enabled: true, restarts: 5, window: 30m}
  poolCertificateExpires: {enabled: true, for: 5m, severity: warning, days: 30}
entrance:
  url: https://umbel.example.org
  type: Ingress
  className: traefik
  tlsSecret: entrance-tls
  annotations: {example.org/team: research}
  serviceAnnotations: {example.org/team: research}
replicas: 2
commonLabels: {team: research}
logLevel: debug
backup: {schedule: "0 3 * * *", existingClaim: backups, keep: 7}
