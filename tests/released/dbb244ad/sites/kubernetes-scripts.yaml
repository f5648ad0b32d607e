# Scripts, turns, results by silo, persons and rounded results, which this release added.
silo: hospital-a
policy:
  images: ["images.example.org/umbel/*"]
  scripts: ["train.py --data {data} --epochs *"]
  servers: [{cidr: 192.0.2.0/24, ports: [8443]}]
  maxClients: 2
  shareExceptions: true
  privacy: {allowResultsBySilo: true}
datasets:
  ward:
    volumeClaim: exports
    subPath: ward.csv
    table:
      columns: [sex, chol, temperature]
      notCollected: [weight]
      person: patient
      allowRoundedResults: true
