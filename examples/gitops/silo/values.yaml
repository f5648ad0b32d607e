commonLabels: {team: radiology}
join:
  existingSecret: umbel-bundle    # the bundle stays out of Git
outlet:
  enabled: true                   # the hub has an entrance
uninstall:
  enabled: false                  # the hook works only under Helm
site:
  silo: hospital-a
  policy:
    images: ["registry.example.org/fl/*"]
    approvedRequests: []
    privacy: {minCohort: 1}       # remove this line once jobs have several silos
  datasets:
    digits-1-of-10: {}
