# Four silos train with differential privacy: each clips its gradients and adds noise itself, and knows its own budget.
#   umbel run examples/opacus/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: opacus
spec:
  app:
    client: client:app
    config: {noise: 1, clip: 1, batchSize: 64, learningRate: 0.5}
  rounds:
    total: 15
    timeoutSeconds: 60
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: digits-1-of-4}
    - {name: silo-2, dataset: digits-2-of-4}
    - {name: silo-3, dataset: digits-3-of-4}
    - {name: silo-4, dataset: digits-4-of-4}
