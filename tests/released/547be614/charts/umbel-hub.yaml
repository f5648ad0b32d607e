# Common labels, and the alert on a pool's certificate, which this release added.
commonLabels: {team: research}
alerts:
  poolCertificateExpires: {enabled: true, for: 5m, severity: warning, days: 30}
