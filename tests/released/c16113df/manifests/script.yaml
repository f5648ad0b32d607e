# A script without a cap on its rounds, and with a metric that is no mean by its name in this release.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1", script: train.py, args: ["{data}"], sample: sample.csv}
  metrics: [{name: acc, better: Higher}]
  silos:
    - {name: hospital-a, dataset: digits}
    - {name: hospital-b, dataset: digits}
    - {name: hospital-c, dataset: digits}
