# Ten silos learn to read handwritten digits, each with a different mix of them.
#   umbel run examples/digits/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: digits
spec:
  app:
    client: client:app
    config: {epochs: 2, batchSize: 16, learningRate: 0.1, hidden: 32}
  seed: 0
  rounds:
    total: 30
    timeoutSeconds: 60
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: digits-1-of-10}
    - {name: silo-2, dataset: digits-2-of-10}
    - {name: silo-3, dataset: digits-3-of-10}
    - {name: silo-4, dataset: digits-4-of-10}
    - {name: silo-5, dataset: digits-5-of-10}
    - {name: silo-6, dataset: digits-6-of-10}
    - {name: silo-7, dataset: digits-7-of-10}
    - {name: silo-8, dataset: digits-8-of-10}
    - {name: silo-9, dataset: digits-9-of-10}
    - {name: silo-10, dataset: digits-10-of-10}
