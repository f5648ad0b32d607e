# A program of your own: k-means from sums.
#   umbel run examples/kmeans/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: kmeans
spec:
  app:
    client: kmeans:app
    program: kmeans:program
    config: {clusters: 3}
  silos:
  - {name: biscoe, dataset: Biscoe}
  - {name: dream, dataset: Dream}
  - {name: torgersen, dataset: Torgersen}
