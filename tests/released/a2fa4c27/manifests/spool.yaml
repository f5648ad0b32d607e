apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: stored}
spec:
  app: {client: "client:app"}
  model: {keep: {metric: loss}}
  strategy: {name: FedAdam}
  server: {spool: Encrypted}
  rounds: {total: 8, timeoutSeconds: 600, gatherSeconds: 300}
  silos:
    - {name: silo-1, dataset: a}
    - {name: silo-2, dataset: b}
    - {name: silo-3, dataset: c}
