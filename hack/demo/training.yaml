# The training job of `make demo`, which adds the image of training/.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: demo-training}
spec:
  app:
    script: train.py
    args: ["{data}"]
    sample: sample.csv  # made-up rows, from which the server gets the initial model
  data:
    features: [bill_length_mm, bill_depth_mm, flipper_length_mm]
  privacy: {secureAggregation: Quorum}
  rounds: {total: 20, timeoutSeconds: 60}
  metrics:
    - {name: accuracy, min: 0, max: 1}
  silos:
    - {name: silo-1, dataset: season-1}
    - {name: silo-2, dataset: season-2}
    - {name: silo-3, dataset: season-3}
