apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: wards}
spec:
  app:
    script: train.py
    args: [--data, "{data}", --epochs, "30"]
    sample: sample.csv
  strategy: {name: DiLoCo}
  compression: {updates: Int4}
  approvalWaitSeconds: 3600
  preflight: true
  silos:
    - {name: north, dataset: north}
    - {name: south, dataset: south}
    - {name: west, dataset: west}
