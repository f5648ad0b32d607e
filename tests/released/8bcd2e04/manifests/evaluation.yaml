apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: validation}
spec:
  app: {image: "images.example.org/umbel/validation:1", client: "client:app"}
  rounds: {total: 0}
  metrics: [{name: auc}, {name: error}]
  silos:
    - {name: hospital-a, dataset: digits, role: Evaluate}
    - {name: hospital-b, dataset: digits, role: Evaluate}
    - {name: hospital-c, dataset: digits, role: Evaluate}
