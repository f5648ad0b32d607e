# A client with a declared mean, secret seeds, and limits from which the pods' requests follow.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1", client: "client:app"}
  metrics: [{name: recall, mean: true}]
  server: {resources: {limits: {cpu: "2", memory: 4Gi}}}
  silos:
    - {name: hospital-a, dataset: digits, resources: {limits: {memory: 2Gi}}}
    - {name: hospital-b, dataset: digits, resources: {limits: {memory: 2Gi}}}
    - {name: hospital-c, dataset: digits, resources: {limits: {memory: 2Gi}}}
