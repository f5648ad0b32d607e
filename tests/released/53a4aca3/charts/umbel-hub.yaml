# A second operator, and the alert on missing silos, which this release added.
replicas: 2
alerts:
  silosMissing: {enabled: true, for: 10m, rounds: 3, severity: warning}
