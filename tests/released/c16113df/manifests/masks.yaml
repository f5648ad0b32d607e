# Secure aggregation with a seed, and without a preflight.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1", client: "client:app"}
  seed: 7
  preflight: false
  rounds: {total: 5, timeoutSeconds: 900}
  strategy: {name: FedYogi}
  privacy: {secureAggregation: Everyone}
  metrics: [{name: loss}, {name: recall, min: 0, max: 1}]
  silos:
    - {name: hospital-a, dataset: digits}
    - {name: hospital-b, dataset: digits}
    - {name: hospital-c, dataset: digits}
