apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: gums}
spec:
  app: {client: "study:app"}
  data:
    features: [age, bmi, depth, bleeding, treated]
    classes: [shallow, deep]
  prepare: {scaling: true, file: train.csv}
  rounds: {total: 10}
  metrics: [{name: auc}]
  results: {bySilo: true}
  silos:
    - {name: ky, dataset: ky}
    - {name: mn, dataset: mn}
    - {name: ms, dataset: ms}
    - {name: ny, dataset: ny, role: Evaluate}
