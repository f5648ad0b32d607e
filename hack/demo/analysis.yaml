# The analysis of `make demo`: a baseline table and a regression. It needs no image of its own.
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: demo-analysis}
spec:
  analysis:
    columns:
      species: {levels: [Adelie, Chinstrap, Gentoo]}
      bill_length_mm: {label: Bill length (mm)}
      body_mass_g: {label: Body mass (g)}
    steps:
      - describe: {by: species}
      - glm: {formula: body_mass_g ~ bill_length_mm + species}
  silos:
    - {name: silo-1, dataset: season-1}
    - {name: silo-2, dataset: season-2}
    - {name: silo-3, dataset: season-3}
