# Three islands, three silos: each has measured its own penguins, and no island has all three species.
#   umbel run examples/penguins/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: penguins
spec:
  app:
    client: client:app
    config: {epochs: 5, learningRate: 0.1}
  data:
    features: [bill_length_mm, bill_depth_mm, flipper_length_mm, body_mass_g]
    classes: [Adelie, Chinstrap, Gentoo]
  seed: 0
  rounds:
    total: 20
    timeoutSeconds: 60
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: biscoe, dataset: penguins-Biscoe}
    - {name: dream, dataset: penguins-Dream}
    - {name: torgersen, dataset: penguins-Torgersen}
