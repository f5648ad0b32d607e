# The same clients as a pool of devices, with differential privacy for each whole device.
#   umbel simulate examples/synthetic/private-pool.yaml --population 10000 --cohort 100
# With --dry-run, it prints the noise, and whether that many devices suffice.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: private-pool
spec:
  app:
    client: client:app
    config: {alpha: 1, beta: 1, common: 0.8, epochs: 1, batchSize: 10, learningRate: 0.02}
  pool: {name: phones}
  rounds: {total: 20, updates: 100}
  evaluation: {everyRounds: 10}
  metrics:
    - {name: accuracy, min: 0, max: 1}
  privacy:
    minCohort: 100
    # Each device trains or evaluates once at most, so the noise does not grow with the rounds.
    differentialPrivacy: {unit: Member, epsilon: 2, delta: 1.0e-5, clip: 0.3, maxParticipations: 1}
