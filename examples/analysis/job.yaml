# A summary table and two regressions, without client code. Each silo holds the penguins of one season.
#   python examples/analysis/data.py penguins runs/tables
#   umbel run examples/analysis/job.yaml --data one=runs/tables/1.csv --data two=runs/tables/2.csv \
#       --data three=runs/tables/3.csv
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: analysis
spec:
  analysis:
    columns:
      species: {levels: [Adelie, Chinstrap, Gentoo]}
      sex: {levels: [female, male]}
      bill: {from: bill_length_mm, label: Bill length (mm)}
      flipper: {from: flipper_length_mm, label: Flipper length (mm)}
      mass: {from: body_mass_g, label: Body mass (g)}
    steps:
      - describe: {by: species, columns: [bill, flipper, mass], correlations: true}
      - glm: {formula: mass ~ flipper + species + sex, family: Gaussian, adjustForSilo: true}
      - glm: {formula: sex ~ bill + flipper + species, family: Binomial}
  silos:
    - {name: season-2007, dataset: one}
    - {name: season-2008, dataset: two}
    - {name: season-2009, dataset: three}
