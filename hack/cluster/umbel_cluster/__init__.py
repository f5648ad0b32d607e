"""Runs a real Kubernetes cluster as local processes, for `make cluster` and the tests.

tools, pki          programs and certificates
processes           components with a log, which die with the process that started them
plane, rest         etcd, API server, controller manager, scheduler; requests to them
api                 a control plane without a node, on loopback
node                containerd, kubelet, kube-proxy
addons, volumes     DNS, the StorageClass and its provisioner
registry, forward   the registry that the node pulls from; ports of the host that lead into the cluster
network, mounts, cgroups, linux   the kernel resources of a cluster
inside, supervisor  the first process of a cluster's namespaces, and the one outside them
cluster, layout, removal     its public interface, its names and addresses, and its removal
archives, base, images, pip       container images without a registry
"""
