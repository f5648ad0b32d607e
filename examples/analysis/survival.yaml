# Survival with advanced lung cancer. Each silo holds the patients of some of the study's centres.
#   python examples/analysis/data.py lung runs/tables
#   umbel run examples/analysis/survival.yaml --data one=runs/tables/1.csv --data two=runs/tables/2.csv \
#       --data three=runs/tables/3.csv
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: survival
spec:
  analysis:
    columns:
      days: {from: time}
      died: {from: status, levels: [0, 1]}
      age: {label: Age (years)}
      sex: {levels: [1, 2]}  # male, female
      ecog: {from: ph.ecog, label: ECOG score}
    steps:
      - describe: {by: sex, columns: [age, died]}
      - survival: {time: days, event: died, by: sex, resolution: 1, formula: age + sex + ecog}
  silos:
    - {name: group-a, dataset: one}
    - {name: group-b, dataset: two}
    - {name: group-c, dataset: three}
