# A script with a plain metric, which leaves unset the fields whose defaults 0.11 has changed.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1", script: train.py, args: ["{data}"], sample: sample.csv}
  metrics: [{name: recall, better: Higher}]
  silos:
    - {name: hospital-a, dataset: digits}
    - {name: hospital-b, dataset: digits}
    - {name: hospital-c, dataset: digits}
