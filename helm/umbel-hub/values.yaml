# Values of umbel-hub: every one of them, with its default. Made by `make charts` from values.schema.json.

# The global values of a parent chart. This chart reads none of them.
global: {}

# The image of the operator, and of the test and the uninstall hook.
image:
  # Registry and name, without tag.
  repository: "registry.local/umbel-control"
  # Tag; empty: the chart's appVersion.
  tag: ""
  # Digest, as sha256:…; where it is given, it counts and the tag does not.
  digest: ""
  # When the image is pulled.
  pullPolicy: "IfNotPresent"

# Secrets of the namespace with which images are pulled.
imagePullSecrets: []

# Whether pods of the chart and servers of jobs name user and group 65532. Set it to false where the cluster chooses
# users itself and refuses pods that name one, as OpenShift does.
fixedUser: true

# Trust domain of every certificate's SPIFFE id. Another one later is another federation: every client is made anew.
trustDomain: "umbel.local"

# The CustomResourceDefinitions of FederatedJob, FederatedClient and Silo.
crds:
  # Whether the chart installs and upgrades them. Where not, apply crds/ before.
  enabled: true
  # Whether they, and with them jobs and silos, stay when the chart is uninstalled: servers are stopped then, and go
  # on when the chart is installed again. Where not, all of them are deleted.
  keep: true

# The hook that runs before the chart is uninstalled.
uninstall:
  # Whether it runs. Without it jobs that are deleted later hang on their finalizer.
  enabled: true
  # How long it waits for jobs, servers and silos to be gone before it goes on without.
  timeoutSeconds: 240
  # Whether it does nothing unless Helm's release Secret says that the release is being uninstalled. Use false only
  # with Argo CD's PreDelete hooks, another HELM_DRIVER or Flux's targetNamespace, and never with kustomize.
  checkRelease: true

# The resources of the operator's container. A CPU limit below the request is raised to it.
resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {cpu: '1', memory: 512Mi}}
  # requests: What the scheduler keeps free.
  # limits: What it may use.

# More labels of the chart's pods: the operator's, the test's and the hook's.
podLabels: {}

# Annotations of the chart's pods.
podAnnotations: {}

# Labels of the nodes that the operator may run on.
nodeSelector: {}

# Taints that the operator's pod bears.
tolerations: []

# Affinity of the operator's pod, as in a pod.
affinity: {}
  # nodeAffinity: To nodes.
  # podAffinity: To other pods.
  # podAntiAffinity: Away from other pods.

# PriorityClass of the operator's pod.
priorityClassName: ""

# More environment variables of the operator, such as HTTPS_PROXY.
env: {}

# The account that the operator runs as.
serviceAccount:
  # Whether the chart makes it.
  create: true
  # Its name; empty: the chart's own.
  name: ""
  # Its annotations.
  annotations: {}

# Whether an admission policy checks a job's annotation umbel.dev/submitter, which silos then record. Required also
# refuses jobs without it.
submitters: "Unchecked"

# What the operator may do.
rbac:
  # Whether the chart makes the ClusterRole, the Role and their bindings.
  create: true
  # Whether it also makes the ClusterRoles umbel-job-author, umbel-job-reader, umbel-silo-reader and umbel-client-
  # reader, which it binds to nobody.
  userRoles: true
  # Whether everybody with the role admin or edit in a namespace may also create jobs there.
  aggregate: false

# The Service of the operator's /metrics and /healthz.
service:
  # Its port.
  port: 8080
  # Its annotations.
  annotations: {}

# The join service, by which invited silos join and renew their access.
join:
  # Whether there is one. Without it silos are added by `umbel silo add`.
  enabled: true
  # URL by which silos reach it, as https://host:port; empty: its Service, for silos in this very cluster.
  url: ""
  # URL by which silos reach the API server; empty: as the operator does, for silos in this very cluster.
  apiUrl: ""
  # The CAs of apiUrl: a PEM file, by --set-file, or `system` for the public ones; empty: the cluster's CA.
  apiAuthorities: ""
  # Its Service.
  service:
    # Its type. What is before it must pass TLS through.
    type: "ClusterIP"
    # Its port.
    port: 8444
    # Its port of nodes; 0: any. For NodePort and LoadBalancer.
    nodePort: 0
    # Its annotations.
    annotations: {}
    # Its externalTrafficPolicy, for NodePort and LoadBalancer: with Local the service sees the silos' own addresses;
    # empty: the cluster's default.
    externalTrafficPolicy: ""
    # Its loadBalancerClass, for LoadBalancer; empty: the cluster's default.
    loadBalancerClass: ""

# Image for analyses that name none. A released chart has its own, by digest, as silos want it.
analysisImage: "registry.local/umbel-analysis:dev"

# What the servers of all jobs need in this cluster. Those that run are started anew when settings of their pods are
# changed, which costs the open round.
servers:
  # More labels of their pods.
  podLabels: {}
  # Annotations of their pods.
  podAnnotations: {}
  # The Services of jobs with `spec.server.expose.type: LoadBalancer`.
  loadBalancer:
    # Their annotations, by which a cloud's balancer is told what to be. A job's own are merged into them.
    annotations: {}
    # Their loadBalancerClass, for jobs that begin later and name none; empty: the cluster's default.
    class: ""
    # Their externalTrafficPolicy; empty: the cluster's default.
    externalTrafficPolicy: ""
  # Labels of the nodes that they may run on.
  nodeSelector: {}
  # Taints that their pods tolerate.
  tolerations: []
  # Affinity of their pods, as in a pod.
  affinity: {}
    # nodeAffinity: To nodes.
    # podAffinity: To other pods.
    # podAntiAffinity: Away from other pods.
  # PriorityClass of their pods.
  priorityClassName: ""

# A disruption budget for the operator. Servers get none, because a moved server goes on where it was.
podDisruptionBudget:
  # Whether the chart makes one.
  enabled: false
  # 0 holds up the draining of its node, 1 documents that it may go.
  maxUnavailable: 1

# What the operator's pod, the hook and the test may speak with. It holds where the cluster's network enforces
# policies.
networkPolicy:
  # Whether the chart makes policies.
  enabled: true
  # Labels of the namespaces whose pods may read /metrics; empty: all.
  metricsNamespaces: {}
  # Where the API server is.
  apiServer:
    # Its ports, at the Service and behind it.
    ports: [443, 6443]
    # Its ranges of addresses; empty: any.
    cidrs: []

# OpenTelemetry traces of the servers of all jobs: one a round. Servers that run when it is changed are started anew,
# which costs the open round.
tracing:
  # URL of a collector of OTLP over HTTP, such as http://collector.observability:4318; empty: no traces.
  endpoint: ""
  # Secret with headers to send, as name=value,name=value under the key headers. It belongs into the namespace of each
  # job; where it is not there, none are sent.
  headersSecret: ""
  # Namespace of the collector, to which the servers' policies open; empty, and no cidrs: any address at its port.
  namespace: ""
  # Ranges of addresses of a collector outside the cluster.
  cidrs: []
  # Ports of the collector's pods, where they are not the endpoint's.
  ports: []

# A ServiceMonitor of Prometheus Operator for the operator, and of one for the servers of jobs.
serviceMonitor:
  # Whether the chart makes it; its CustomResourceDefinition must be there.
  enabled: false
  # More labels, by which a Prometheus selects it. kube-prometheus-stack needs `release: <its release's name>`.
  labels: {}
  # How often it is scraped.
  interval: "30s"

# The alerts, as a PrometheusRule of Prometheus Operator.
prometheusRule:
  # Whether the chart makes it; its CustomResourceDefinition must be there.
  enabled: false
  # More labels, by which a Prometheus selects it. kube-prometheus-stack needs `release: <its release's name>`.
  labels: {}

# The Grafana dashboards, as ConfigMaps that Grafana's sidecar finds.
dashboards:
  # Whether the chart makes them.
  enabled: false
  # Labels by which the sidecar finds them.
  labels: {grafana_dashboard: '1'}
  # Annotations, such as the folder.
  annotations: {}
  # Where they are made; empty: the release's namespace.
  namespace: ""

# The alerts of prometheusRule: whether, and from when on, each fires. docs/runbooks/ explains them.
alerts:
  # What the addresses of the runbooks begin with. If it ends in a letter or digit, a slash is added.
  runbooks: "docs/runbooks/"
  # UmbelRoundPastDeadline: A round of fl_namespace/fl_job is past its deadline.
  roundPastDeadline:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "1m"
    # Its label severity.
    severity: "critical"
    # After the deadline, for the sum and the checkpoint.
    graceSeconds: 60
  # UmbelRoundsAbandoned: fl_namespace/fl_job abandons its rounds.
  roundsAbandoned:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "0m"
    # Its label severity.
    severity: "critical"
    # In a row. A job with rounds.maxConsecutiveAbandoned: 3 fails at the third.
    rounds: 3
    # How long it is still told of a job that has ended.
    endedSeconds: 3600
  # UmbelUpdatesRejected: fl_namespace/fl_job refuses many updates.
  updatesRejected:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "5m"
    # Its label severity.
    severity: "warning"
    # The share of rejected updates among all that arrived.
    ratio: 0.2
    # The time over which they are counted; longer than a round.
    window: "1h"
  # UmbelWaitingForSilos: No round of fl_namespace/fl_job can open.
  waitingForSilos:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "15m"
    # Its label severity.
    severity: "warning"
  # UmbelCheckpointOld: The checkpoint of fl_namespace/fl_job is old.
  checkpointOld:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "1m"
    # Its label severity.
    severity: "critical"
    # The allowed age, in rounds of the longest possible duration.
    rounds: 2
  # UmbelJobFailed: fl_namespace/fl_job has failed.
  jobFailed:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "0m"
    # Its label severity.
    severity: "critical"
    # How long it is told.
    endedSeconds: 3600
  # UmbelServerNotReady: The server of fl_namespace/fl_job cannot be reached.
  serverNotReady:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "10m"
    # Its label severity.
    severity: "critical"
  # UmbelUpdatesHeldWhileIdle: The idle server of fl_namespace/fl_job holds updates.
  updatesHeldWhileIdle:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "5m"
    # Its label severity.
    severity: "critical"
    # That may be held.
    bytes: 0
  # UmbelMetricsWithheld: Metrics of fl_namespace/fl_job are withheld.
  metricsWithheld:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "0m"
    # Its label severity.
    severity: "warning"
    # In a row; at most 20, as many as a job's status keeps.
    rounds: 10
    # How long it is still told of a job that has ended.
    endedSeconds: 3600
  # UmbelCertificateExpires: A certificate of fl_namespace/fl_job ends soon.
  certificateExpires:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "5m"
    # Its label severity.
    severity: "critical"
    # Left; less than the third of a life that renewal has.
    hours: 6
  # UmbelAuthorityExpires: The hub's CA expires soon.
  authorityExpires:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "1h"
    # Its label severity.
    severity: "warning"
    # Left: long enough to rotate it in every silo.
    days: 30
  # UmbelReconcileErrors: The operator cannot reconcile kinds.
  reconcileErrors:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "5m"
    # Its label severity.
    severity: "warning"
    # That may happen: each is tried again.
    errors: 5
    # In which.
    window: "15m"
  # UmbelSiloUnknown: Silos are Unknown.
  siloUnknown:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "5m"
    # Its label severity.
    severity: "warning"
    # That may be Unknown.
    silos: 0
  # UmbelOperatorDeaf: The operator does not hear the hub's API.
  operatorDeaf:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "2m"
    # Its label severity.
    severity: "critical"
    # Since its last heartbeat came back.
    seconds: 120
  # UmbelOperatorAbsent: Nothing is heard of the operator.
  operatorAbsent:
    # Whether it is there.
    enabled: true
    # How long it has to hold.
    for: "10m"
    # Its label severity.
    severity: "critical"
