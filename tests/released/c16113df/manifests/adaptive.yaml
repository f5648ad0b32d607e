# An adaptive strategy with its default rate, and sparse updates.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1", client: "client:app"}
  strategy: {name: FedAdam}
  compression: {updates: TopK}
  privacy: {allowIndividualRelease: true}
  silos:
    - {name: hospital-a, dataset: digits}
    - {name: hospital-b, dataset: digits}
    - {name: hospital-c, dataset: digits}
