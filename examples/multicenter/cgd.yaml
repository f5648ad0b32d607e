# Interferon gamma against serious infections in chronic granulomatous disease: 128 patients in 13 centers, five of
# which have four patients. docs/analyze/multicenter.md explains the settings.
#   umbel simulate examples/multicenter/cgd.yaml $(python examples/multicenter/data.py cgd runs/tables)
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata:
  name: cgd
spec:
  privacy:
    secureAggregation: Everyone
  analysis:
    rulesApplyTo: Sum
    minSiloRows: 4  # the smallest center
    columns:
      arm: {from: treat, levels: [0, 1], labels: [placebo, interferon]}
      age: {label: Age (years)}
      sex: {levels: [1, 2], labels: [male, female], label: Sex}
      weight: {label: Weight (kg)}
      inheritance: {from: inherit, levels: [1, 2], labels: [X-linked, autosomal], label: Inheritance}
      first_infection: {from: etime1}
      follow_up: {from: futime}
      days: {compute: "coalesce(first_infection, follow_up)", label: Days since randomization}
      infected: {compute: first_infection is not missing, label: Serious infection}
    steps:
      - describe:
          title: Baseline characteristics
          by: arm
          tests: true
          columns: [age, sex, weight, inheritance]
      - glm:
          title: Any serious infection
          formula: infected ~ arm + age + inheritance
          family: Binomial
      - survival:
          title: Time to the first serious infection
          time: days
          event: infected
          by: arm
          resolution: 1
          times: [90, 180, 270]
          formula: arm + age + inheritance
  silos:
    - {name: center-174, dataset: center-174}
    - {name: center-204, dataset: center-204}
    - {name: center-222, dataset: center-222}
    - {name: center-238, dataset: center-238}
    - {name: center-242, dataset: center-242}
    - {name: center-243, dataset: center-243}
    - {name: center-245, dataset: center-245}
    - {name: center-248, dataset: center-248}
    - {name: center-249, dataset: center-249}
    - {name: center-328, dataset: center-328}
    - {name: center-331, dataset: center-331}
    - {name: center-332, dataset: center-332}
    - {name: center-336, dataset: center-336}
