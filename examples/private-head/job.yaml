# Four silos share what they see and keep what they call it: `head` never leaves a silo, and each ends with its own.
#   umbel run examples/private-head/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: private-head
spec:
  app:
    client: client:app
    config: {epochs: 1}
  model:
    localParameters: ["head.*"]
  seed: 0
  rounds:
    total: 20
    timeoutSeconds: 60
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: digits-1-of-4}
    - {name: silo-2, dataset: digits-2-of-4}
    - {name: silo-3, dataset: digits-3-of-4}
    - {name: silo-4, dataset: digits-4-of-4}
