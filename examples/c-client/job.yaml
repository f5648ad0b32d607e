# Two silos in Python and a device in C learn to read digits. README.md says how to start the device; this alone runs
# three silos in Python:
#   umbel run examples/c-client/job.yaml
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: c-client
spec:
  app:
    client: client:app
    config: {epochs: 2, batchSize: 16, learningRate: 0.1}
  seed: 0
  rounds:
    total: 10
    timeoutSeconds: 60
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: digits-1-of-3}
    - {name: silo-2, dataset: digits-2-of-3}
    - {name: device, dataset: digits-3-of-3}
  server:
    transports: [grpc, http]
