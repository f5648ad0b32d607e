"""Values of the charts that several tests render."""

from umbel_cluster import charts

SITE = ["--set=site.silo=hospital-a", "--set=hub.existingSecret=hub"]
SCRAPERS = "--set=networkPolicy.metricsNamespaces.name=monitoring"
EVERYTHING = {
    charts.HUB: [
        "--set=join.service.type=LoadBalancer",
        *("--set=podDisruptionBudget.enabled=true", "--set=serviceMonitor.enabled=true", SCRAPERS),
        *("--set=prometheusRule.enabled=true", "--set=dashboards.enabled=true"),
        "--set=backup.existingClaim=backups",
        "--set=tracing.endpoint=http://collector:4318",
    ],
    charts.SILO: [
        *SITE,
        SCRAPERS,
        *(f"--set={name}.enabled=true" for name in ("podMonitor", "prometheusRule", "dashboards")),
    ],
}
