# Three silos train train.py's model together. `python train.py` still trains it alone.
#   umbel run examples/frameworks/jax/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: digits-jax
spec:
  app:
    script: train.py
    args: [--part, "{part}", --of, "3"]
    config: {part: 1}
  seed: 0
  rounds:
    timeoutSeconds: 120
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: digits-1-of-3}
    - {name: silo-2, dataset: digits-2-of-3, config: {part: 2}}
    - {name: silo-3, dataset: digits-3-of-3, config: {part: 3}}
