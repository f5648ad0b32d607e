# Boosted trees that tell a penguin's sex. Each silo holds the penguins of one season.
#   python examples/analysis/data.py penguins runs/tables
#   umbel run examples/analysis/trees.yaml --data one=runs/tables/1.csv --data two=runs/tables/2.csv \
#       --data three=runs/tables/3.csv
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: trees
spec:
  analysis:
    results: Exact
    columns:
      species: {levels: [Adelie, Chinstrap, Gentoo]}
      sex: {levels: [female, male]}
      bill: {from: bill_length_mm, label: Bill length (mm)}
      flipper: {from: flipper_length_mm, label: Flipper length (mm)}
      mass: {from: body_mass_g, label: Body mass (g)}
    steps:
      - trees: {target: sex, trees: 30, depth: 2, learningRate: 0.3, earlyStopping: {heldOut: 0.3}}
  silos:
    - {name: season-2007, dataset: one}
    - {name: season-2008, dataset: two}
    - {name: season-2009, dataset: three}
