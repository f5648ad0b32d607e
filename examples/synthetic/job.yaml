# Clients that differ in their model and in their data, made up on the spot.
#   umbel simulate examples/synthetic/job.yaml    15,000,000 virtual clients, 1,000 a round
#   umbel run examples/synthetic/job.yaml         the silos below, each in a process of its own
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: synthetic
spec:
  app:
    client: client:app
    config: {alpha: 1, beta: 1, common: 0.8, epochs: 1, batchSize: 10, learningRate: 0.02}
  seed: 0
  rounds:
    total: 100
  evaluation:
    everyRounds: 10
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: synthetic-1}
    - {name: silo-2, dataset: synthetic-2}
    - {name: silo-3, dataset: synthetic-3}
    - {name: silo-4, dataset: synthetic-4}
    - {name: silo-5, dataset: synthetic-5}
