# A pool with the default timeouts.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1", client: "client:app"}
  pool: {name: phones}
  rounds: {updates: 100}
  privacy: {minCohort: 100}
