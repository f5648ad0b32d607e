# Values for the chart of this release.
global: {}
site:
  silo: hospital-a
  policy:
    approval: Auto
    images: [registry.example.org/acme/*]
    requireDigest: false
    clients: [ct.*]
    namespaces: [research]
    jobs: [ct-*]
    maxSeconds: 86400
    privacy: {minCohort: 3, minExamples: 50}
  datasets:
    chest-ct:
      volumeClaim: scans
      subPath: ct/2026
      namespaces: [research]
      jobs: [ct-*]
    digits-1-of-4: {}
  pods:
    imagePullPolicy: Always
    imagePullSecrets: [registry]
    env: {HTTPS_PROXY: 'http://proxy.example.org:3128'}
    nodeSelector: {gpu: 'true'}
    tolerations:
    - {key: gpu, operator: Equal, value: 'yes', effect: NoExecute, tolerationSeconds: 60}
    runtimeClassName: nvidia
    labels: {team: radiology}
    annotations: {example.org/note: hello}
    defaults:
      requests: {cpu: '1'}
      limits: {memory: 4Gi}
    ceilings: {cpu: '8', memory: 32Gi, nvidia.com/gpu: '1'}
  state:
    size: 5Gi
    storageClassName: fast
    accessModes: [ReadWriteOnce]
  retainState: false
  network:
    egress:
    - cidr: 10.1.0.0/16
      ports: [3128]
  eligibility:
    onLoss: SendPartial
    timeZone: Europe/Berlin
    windows:
    - days: [Mon, Tue]
      opens: '20:00'
      closes: 06:00
    maxLoad: 0.25
    charging: false
join: {bundle: '', existingSecret: ''}
hub: {kubeconfig: '', existingSecret: hub}
image: {repository: registry.local/umbel-control, tag: '', digest: '', pullPolicy: IfNotPresent}
imagePullSecrets:
- {name: registry}
uninstall: {enabled: true, timeoutSeconds: 240}
resources:
  requests: {cpu: 20m, memory: 96Mi}
  limits: {memory: 256Mi}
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
rbac: {create: true}
networkPolicy:
  enabled: true
  metricsNamespaces: {name: monitoring}
  apiServer:
    ports: [443, 6443]
    cidrs: []
  hub:
    ports: [443, 6443, 8444]
    cidrs: [198.51.100.0/24]
podMonitor:
  enabled: true
  labels: {}
  interval: 30s
prometheusRule: {enabled: true}
alerts:
  approvalPending: {enabled: true, for: 1h, severity: warning}
logLevel: debug
