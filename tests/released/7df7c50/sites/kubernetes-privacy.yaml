# A table, a budget, pinned peers and a database, which this release added.
silo: hospital-a
policy:
  images: ["images.example.org/umbel/*"]
  privacy:
    secureAggregation: Everyone
    peers:
      clinic-b: sha256:3e23e8160039594a33894f6564e1b1348bbd7a0088d42c4acb73eeaed59c009d
      clinic-c: sha256:2e7d2c03a9507ae265ecf5b5356885a53393a2029d241394997265a1a25aefc6
datasets:
  ward:
    volumeClaim: exports
    subPath: ward.csv
    table:
      columns: [age, sex, died]
      localNames: {died: Exitus}
      allowTrees: false
  scans:
    volumeClaim: scans
    budget: {unit: Example, epsilon: 8, delta: 1.0e-6}
  admissions:
    namespaces: [research]
    env: {PGHOST: db.hospital.example, PGUSER: research}
    secretEnv:
      - {name: PGPASSWORD, secret: admissions-db, key: password}
    volumes:
      - {mountPath: /certs, secret: admissions-tls}
      - {mountPath: /models, volumeClaim: base-models}
      - {mountPath: /cache, volumeClaim: cache, readOnly: false}
    serviceAccountName: admissions-reader
    supplementalGroups: [4000]
    egress:
      - {cidr: 10.20.0.7/32, ports: [5432]}
