# An algorithm of your own: `umbel simulate job.yaml`, or `umbel run job.yaml`.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: custom-algorithm
spec:
  app:
    client: client:app
  strategy:
    name: feddyn:FedDyn
    parameters: {alpha: 0.01}
  seed: 0
  rounds:
    total: 20
  metrics:
    - {name: accuracy, min: 0, max: 1, better: Higher}
  silos:
    - {name: silo-1, dataset: digits-01}
    - {name: silo-2, dataset: digits-23}
    - {name: silo-3, dataset: digits-45}
    - {name: silo-4, dataset: digits-67}
    - {name: silo-5, dataset: digits-89}
