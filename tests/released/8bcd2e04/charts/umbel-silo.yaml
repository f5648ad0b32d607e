# The alert for pending approvals, which this release added.
site: {silo: hospital-a}
hub: {existingSecret: hub}
prometheusRule: {enabled: true}
alerts:
  approvalPending: {enabled: true, for: 1h, severity: warning}
