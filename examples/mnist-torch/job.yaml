# Ten silos train a convolutional network on 5,000 images of MNIST, each with a different mix of digits.
#   umbel run examples/mnist-torch/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: mnist
spec:
  app:
    client: client:app
    config: {epochs: 1, batchSize: 32}
  seed: 0
  rounds:
    total: 10
    timeoutSeconds: 120
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: mnist-1-of-10}
    - {name: silo-2, dataset: mnist-2-of-10}
    - {name: silo-3, dataset: mnist-3-of-10}
    - {name: silo-4, dataset: mnist-4-of-10}
    - {name: silo-5, dataset: mnist-5-of-10}
    - {name: silo-6, dataset: mnist-6-of-10}
    - {name: silo-7, dataset: mnist-7-of-10}
    - {name: silo-8, dataset: mnist-8-of-10}
    - {name: silo-9, dataset: mnist-9-of-10}
    - {name: silo-10, dataset: mnist-10-of-10}
