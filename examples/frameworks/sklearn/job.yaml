# Three silos train train.py's model together. `diff train.py client.py` shows what that took.
#   umbel run examples/frameworks/sklearn/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: digits-sklearn
spec:
  app:
    client: client:app
    config: {epochs: 2}
  seed: 0
  rounds:
    total: 5
    timeoutSeconds: 120
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: digits-1-of-3}
    - {name: silo-2, dataset: digits-2-of-3}
    - {name: silo-3, dataset: digits-3-of-3}
