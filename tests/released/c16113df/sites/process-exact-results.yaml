# A table's consent to exact results, which this release added.
silo: hospital-a
policy:
  images: ["images.example.org/umbel/*"]
datasets:
  cohort:
    path: /data/cohort.csv
    table: {columns: [age, dose], allowExactResults: true}
process:
  container: {program: podman}
