# silo-5 computes 20 times slower than the others. Rounds close on time, with what it has done by then in them.
#   umbel run examples/stragglers/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: stragglers
spec:
  app:
    client: client:app
    config: {epochs: 2, secondsPerStep: 0.005, slowSilo: silo-5, slowdown: 20}
  seed: 0
  rounds:
    total: 8
    timeoutSeconds: 4
    graceSeconds: 2
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: digits-1-of-5}
    - {name: silo-2, dataset: digits-2-of-5}
    - {name: silo-3, dataset: digits-3-of-5}
    - {name: silo-4, dataset: digits-4-of-5}
    - {name: silo-5, dataset: digits-5-of-5}
