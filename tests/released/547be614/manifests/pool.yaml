# A pool with a handover, which this release added.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {image: "images.example.org/umbel/study:1", client: "client:app"}
  pool: {name: phones, handoverSeconds: 3600}
  rounds: {updates: 100}
  privacy: {minCohort: 100}
