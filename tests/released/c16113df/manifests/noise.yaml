# Differential privacy with the default accountant.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1", client: "client:app"}
  privacy:
    differentialPrivacy: {unit: Example, epsilon: 3, delta: 1.0e-5, clip: 1}
  metrics: [{name: error, min: 0, max: 1, mean: true}]
  silos:
    - {name: hospital-a, dataset: digits}
    - {name: hospital-b, dataset: digits}
    - {name: hospital-c, dataset: digits}
