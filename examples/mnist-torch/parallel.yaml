# mnist-torch with clients that may be several processes each: `docs/silo/hpc.md` runs them on several nodes of a site.
#   umbel run examples/mnist-torch/parallel.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: mnist-parallel
spec:
  app:
    client: parallel:app
    config: {epochs: 1, batchSize: 32}
  seed: 0
  rounds:
    total: 10
    timeoutSeconds: 120
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: mnist-1-of-3}
    - {name: silo-2, dataset: mnist-2-of-3}
    - {name: silo-3, dataset: mnist-3-of-3}
