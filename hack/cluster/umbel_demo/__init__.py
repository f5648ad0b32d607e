"""What `make demo` starts: a hub, three silos, two jobs and a Prometheus, on this machine or on a user's cluster.

arguments     the variables of `make demo`, and their mistakes
target        the cluster and the registry that the demo uses, and the programs that reach them
ownership     the demo's namespaces; what it refuses to touch; its removal from a user's cluster
publishing    its images
federation    the hub, and the silos with their tables
jobs          the training job and the analysis, whose files are in hack/demo
prometheus    the Prometheus that scrapes them
waiting       waits that end early if a pod cannot start
workspace     the folder runs/demo: a kubeconfig, the reports, and the file that a shell sources
"""
