apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: halving}
spec:
  app: {client: "halving:app"}
  rounds: {total: 3, timeoutSeconds: 300}
