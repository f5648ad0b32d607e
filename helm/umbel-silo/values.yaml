# Values of umbel-silo: every one of them, with its default. Made by `make charts` from values.schema.json.

# The global values of a parent chart. This chart reads none of them.
global: {}

# The site file: the silo's name, what may run here, its data sets. docs/site.md explains it.
site: {}
  # silo: Name of the silo, as the hub knows it.
  # policy.approval: Manual: each job waits for umbel agent approve. Auto: what the policy allows runs at once, and
  #   clients, namespaces and jobs must be given. Default: "Manual"
  # policy.images: Patterns of images that may run. An empty list allows none. Default: []
  # policy.requireDigest: Allow only images that are named by digest. Can be false only with approval Auto. Default:
  #   true
  # policy.clients: Patterns of spec.app.client, as module:object. Default: ['*']
  # policy.algorithms: Patterns of a user's algorithms, as module:Class, whose client half may run here. Default: []
  # policy.namespaces: Patterns of the jobs' namespaces at the hub. Default: ['*']
  # policy.jobs: Patterns of the jobs' names. Default: ['*']
  # policy.maxSeconds: The longest activeDeadlineSeconds that a job may have, and the longest that its client may
  #   stay.
  # policy.privacy.minCohort: The least spec.privacy.minCohort that a job may have. Default: 0
  # policy.privacy.minExamples: The least spec.privacy.minExamples that a job may have. Default: 0
  # policy.privacy.secureAggregation: The least spec.privacy.secureAggregation that a job may have. Default: none.
  # policy.privacy.peers: The fingerprint of each other silo's agent by the silo's name, or Hub to trust the hub's CA
  #   for their keys. It goes with secureAggregation. Default: Hub.
  # policy.privacy.declaredLoss: Whether a job with DP-SGD needs a client from umbel.torch.federate_loss, whose loop
  #   Umbel runs. Default: false
  # policy.privacy.allowOldEncoding: Whether a client takes part in secure aggregation with a server or silos of Umbel
  #   0.2, whose encoding reveals more about metrics and answers than their sum. Default: false
  # datasets: Data sets by name, at most 256. {} makes a data set known by name only.
  # datasets.NAME.volumeClaim: PersistentVolumeClaim in the agent's namespace. Pods mount it read-only at /data.
  # datasets.NAME.subPath: Folder or file in that volume. Default: the whole volume.
  # datasets.NAME.namespaces: Patterns of the hub's namespaces whose jobs may use it. Default: ['*']
  # datasets.NAME.jobs: Patterns of the names of jobs that may use it. Default: ['*']
  # datasets.NAME.budget.unit: The unit that each job has to protect. A budget for Example also takes jobs for Person.
  # datasets.NAME.budget.epsilon: The ε of all jobs together.
  # datasets.NAME.budget.delta: The δ at which that ε holds.
  # datasets.NAME.table.columns: The columns on offer. A job that declares another is refused.
  # datasets.NAME.table.localNames: The name in the file, for each column that jobs know by another name.
  # datasets.NAME.table.names: The names of all columns, in order, for a file without a header.
  # datasets.NAME.table.format: The file's format. By default its content decides.
  # datasets.NAME.table.delimiter: The character between the cells of a text file, or `tab`.
  # datasets.NAME.table.decimal: The decimal mark of numbers that are stored as text.
  # datasets.NAME.table.encoding: The encoding of a text file. UTF-8, UTF-16 and Windows-1252 are detected.
  # datasets.NAME.table.sheet: The sheet of a workbook. By default it is the only one that has the columns.
  # datasets.NAME.table.allowTrees: Whether jobs may train boosted trees, whose sums often reveal single rows to the
  #   hub. Default: false
  # datasets.NAME.env: Environment variables of its clients, merged into the site's.
  # datasets.NAME.secretEnv: Environment variables of its clients that come from Secrets or files. Default: []
  # datasets.NAME.volumes: Further volumes of its clients: Secrets, a base model, a cache. Default: []
  # datasets.NAME.serviceAccountName: ServiceAccount of its pods, for workload identity. Its API token is not mounted.
  # datasets.NAME.supplementalGroups: Further group ids of its pods, for files that only a group can read. Default: []
  # datasets.NAME.egress: Addresses that only its pods may reach, such as a database's. Default: []
  # pods.imagePullPolicy: When a node pulls the image. Default: "IfNotPresent"
  # pods.imagePullSecrets: Names of Secrets in the agent's namespace with which images are pulled. Default: []
  # pods.env: Environment variables of clients, such as a proxy's.
  # pods.nodeSelector: Labels that a node must have to run clients.
  # pods.tolerations: Tolerations of the pods. Default: []
  # pods.affinity.nodeAffinity: As in a pod.
  # pods.affinity.podAffinity: As in a pod.
  # pods.affinity.podAntiAffinity: As in a pod.
  # pods.priorityClassName: PriorityClass of the pods.
  # pods.runtimeClassName: RuntimeClass of the pods, for example for GPUs.
  # pods.fixedUser: Run pods as user and group 65532. Use false if the cluster chooses users, as OpenShift does.
  #   Default: true
  # pods.labels: More labels of the pods. Umbel's own labels stay.
  # pods.annotations: Annotations of the pods.
  # pods.defaults: Requests and limits where the job gives none. A value here replaces the whole default. Default:
  #   {requests: {cpu: 100m, memory: 256Mi}, limits: {cpu: '1', memory: 2Gi}}
  # pods.ceilings: The most of each resource that one client may ask for.
  # state.size: Size of each client's state volume. Default: "1Gi"
  # state.storageClassName: StorageClass of the volume. Default: the cluster's.
  # state.accessModes: Access modes of the volume. Default: [ReadWriteOnce]
  # retainState: Keep a client's state when its job is deleted, until the administrator removes it. Default: true
  # network.egress: Addresses that clients may reach besides the server and DNS. Default: []
  # eligibility.onLoss: When a rule is broken during a task: SendPartial sends the steps that are done, Decline
  #   nothing. Default: "SendPartial"
  # eligibility.timeZone: Time zone of the windows. Default: "UTC"
  # eligibility.windows: Times at which clients take part. One window has to be open. Default: []
  # eligibility.maxLoad: Largest share of the machine's CPU time that others may have used in the last minute.
  # eligibility.idleSeconds: How long nobody may have typed at a terminal of the machine.
  # eligibility.charging: Take part only while the machine is on mains power. Default: false
  # eligibility.unmeteredInterfaces: Patterns of network interfaces. Default routes may use no others. Default: []

# How the silo joins the hub: once, by an invitation. What it then has, the agent keeps in a Secret.
join:
  # What `umbel silo invite` printed, by --set-file join.bundle=FILE. The chart keeps it in a Secret.
  bundle: ""
  # Or the name of a Secret that holds it, by the key bundle.
  existingSecret: ""

# Instead of joining: access that was made by `umbel silo add`.
hub:
  # What `umbel silo add` printed, by --set-file hub.kubeconfig=FILE. The chart keeps it in a Secret.
  kubeconfig: ""
  # Or the name of a Secret that holds it, by the key kubeconfig.
  existingSecret: ""

# The image of the agent, and of the test and the uninstall hook.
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

# Whether pods of the chart and of clients name user and group 65532. Set it to false where the cluster chooses users
# itself and refuses pods that name one, as OpenShift does.
fixedUser: true

# The hook that runs before the chart is uninstalled: it removes the clients. State that is to be retained stays.
uninstall:
  # Whether it runs. Without it the clients go on, but nothing manages them.
  enabled: true
  # How long it waits for the clients' pods to be gone.
  timeoutSeconds: 240
  # Whether it does nothing unless Helm's release Secret says that the release is being uninstalled. Use false only
  # with Argo CD's PreDelete hooks, another HELM_DRIVER or Flux's targetNamespace, and never with kustomize.
  checkRelease: true

# The resources of the agent's container. A CPU limit below the request is raised to it.
resources: {requests: {cpu: 20m, memory: 96Mi}, limits: {cpu: '1', memory: 256Mi}}
  # requests: What the scheduler keeps free.
  # limits: What it may use.

# More labels of the chart's pods: the agent's, the test's and the hook's.
podLabels: {}

# Annotations of the chart's pods.
podAnnotations: {}

# Labels of the nodes that the agent may run on.
nodeSelector: {}

# Taints that the agent's pod bears.
tolerations: []

# Affinity of the agent's pod, as in a pod.
affinity: {}
  # nodeAffinity: To nodes.
  # podAffinity: To other pods.
  # podAntiAffinity: Away from other pods.

# PriorityClass of the agent's pod.
priorityClassName: ""

# More environment variables of the agent, such as HTTPS_PROXY.
env: {}

# The account that the agent runs as.
serviceAccount:
  # Whether the chart makes it.
  create: true
  # Its name; empty: the chart's own.
  name: ""
  # Its annotations.
  annotations: {}

# What the agent may do in its namespace.
rbac:
  # Whether the chart makes the Role and its binding.
  create: true

# What the agent's pod may speak with. It holds where the cluster's network enforces policies.
networkPolicy:
  # Whether the chart makes a policy.
  enabled: true
  # Labels of the namespaces whose pods may read /metrics; empty: all.
  metricsNamespaces: {}
  # Where the API server of this cluster is.
  apiServer:
    # Its ports, at the Service and behind it.
    ports: [443, 6443]
    # Its ranges of addresses; empty: any.
    cidrs: []
  # Where the hub is.
  hub:
    # Its ports: of its API server and of its join service.
    ports: [443, 6443, 8444]
    # Its ranges of addresses; empty: any.
    cidrs: []

# A PodMonitor of Prometheus Operator for the agent.
podMonitor:
  # Whether the chart makes it; its CustomResourceDefinition must be there.
  enabled: false
  # More labels, by which a Prometheus selects it. kube-prometheus-stack needs `release: <its release's name>`.
  labels: {}
  # How often it is scraped.
  interval: "30s"

# The silo's Grafana dashboard, as a ConfigMap that Grafana's sidecar finds.
dashboards:
  # Whether the chart makes it. One is enough for all silos that share a Grafana.
  enabled: false
  # Labels by which the sidecar finds it.
  labels: {grafana_dashboard: '1'}
  # Annotations, such as the folder.
  annotations: {}
  # Where it is made; empty: the release's namespace.
  namespace: ""
