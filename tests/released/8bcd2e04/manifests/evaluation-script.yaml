apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: validation}
spec:
  app: {image: "images.example.org/umbel/validation:1", script: train.py, args: ["{data}"], sample: sample.csv}
  model: {initial: {from: Checkpoint, uri: trained.safetensors}}
  rounds: {total: 0}
  metrics: [{name: auc}]
  results: {bySilo: true}
  silos:
    - {name: hospital-a, dataset: digits, role: Evaluate}
    - {name: hospital-b, dataset: digits, role: Evaluate}
    - {name: hospital-c, dataset: digits, role: Evaluate}
