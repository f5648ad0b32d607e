# An analysis with rounded results and a weighted regression.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1"}
  analysis:
    columns: {age: {}, dose: {}, weight: {}}
    steps:
      - glm: {formula: dose ~ age, weights: weight}
  silos:
    - {name: hospital-a, dataset: digits}
    - {name: hospital-b, dataset: digits}
    - {name: hospital-c, dataset: digits}
