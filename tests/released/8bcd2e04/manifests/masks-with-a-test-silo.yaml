apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: study}
spec:
  app: {image: "images.example.org/umbel/study:1", script: train.py, args: ["{data}"], sample: sample.csv}
  rounds: {total: 5}
  metrics: [{name: auc, better: Higher}]
  privacy: {secureAggregation: Everyone}
  results: {bySilo: true, compareWith: [BestAlone]}
  silos:
    - {name: hospital-a, dataset: digits}
    - {name: hospital-b, dataset: digits}
    - {name: hospital-c, dataset: digits}
    - {name: hospital-d, dataset: digits, role: Evaluate}
