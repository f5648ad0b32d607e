# Three silos train with differential privacy for each example. Umbel works out the noise; --dry-run shows it.
#   umbel run examples/dp-sgd/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: dp-sgd
spec:
  app:
    client: client:app
    config: {batchSize: 240, learningRate: 4}
  privacy:
    differentialPrivacy: {unit: Example, epsilon: 1, delta: 1.0e-5, clip: 1}
  rounds:
    total: 10
    timeoutSeconds: 60
  evaluation:
    everyRounds: 10  # the evaluations share a tenth of the budget, so fewer have less noise
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: digits-1-of-3}
    - {name: silo-2, dataset: digits-2-of-3}
    - {name: silo-3, dataset: digits-3-of-3}
