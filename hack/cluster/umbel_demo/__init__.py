"""Implements `make demo`: a hub, three silos, two jobs and a Prometheus, on this machine or on a user's cluster.

arguments     parses and validates the variables of `make demo`
target        the cluster and the registry that the demo uses, and the programs that reach them
ownership     tracks which objects belong to the demo, and removes them from a user's cluster
publishing    builds and pushes the demo's images
federation    the hub, and the silos with their tables
jobs          the training job and the analysis, whose files are in hack/demo
prometheus    the Prometheus that scrapes them
waiting       waits that end early if a pod cannot start
workspace     the folder runs/demo: a kubeconfig, the reports, and the file that a shell sources
"""
