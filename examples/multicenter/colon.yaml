# Adjuvant chemotherapy for colon cancer: 929 patients in four silos, under the default thresholds.
#   umbel simulate examples/multicenter/colon.yaml $(python examples/multicenter/data.py colon runs/tables)
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: colon
spec:
  analysis:
    columns:
      endpoint: {from: etype, levels: [1, 2], labels: [recurrence, death]}  # each patient has a row for both
      arm: {from: rx, levels: [Obs, Lev, Lev+5FU], labels: [observation, levamisole, levamisole + 5-FU]}
      age: {label: Age (years)}
      sex: {levels: [0, 1], labels: [female, male], label: Sex}
      obstruction: {from: obstruct, levels: [0, 1], labels: [absent, present], label: Obstruction}
      nodes: {from: node4, levels: [0, 1], labels: [up to 4, more than 4], label: Positive lymph nodes}
      days: {from: time, label: Days since randomization}
      event: {from: status, label: Status}
    steps:
      - describe:
          title: Baseline characteristics
          where: endpoint == 'death'
          by: arm
          tests: true
          columns: [age, sex, obstruction, nodes]
      - glm:
          title: Recurrence
          where: endpoint == 'recurrence'
          formula: event ~ arm + age + sex + nodes
          family: Binomial
          adjustForSilo: true
      - survival:
          title: Overall survival
          where: endpoint == 'death'
          time: days
          event: event
          by: arm
          resolution: 1
          times: [365, 1095, 1825]
          formula: arm + age + sex + obstruction + nodes
  silos:
    - {name: part-1, dataset: part-1}
    - {name: part-2, dataset: part-2}
    - {name: part-3, dataset: part-3}
    - {name: part-4, dataset: part-4}
