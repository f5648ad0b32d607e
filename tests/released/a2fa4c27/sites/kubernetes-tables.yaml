# Local codes and units, a dataset's weight and the rules for small silos, which this release added.
silo: hospital-a
policy:
  images: ["images.example.org/umbel/*"]
  privacy:
    allowOldEncoding: true
    allowRulesOnSum: true
    minSiloRows: 8
datasets:
  ward:
    volumeClaim: exports
    subPath: ward.xlsx
    table:
      columns: [sex, chol, temperature]
      lastRow: 412
      localValues:
        sex: {codes: {M: male, W: female}, missing: [U]}
        chol: {factor: 38.67}
        temperature: {offset: -273.15}
  scans:
    volumeClaim: scans
    weight: 500
