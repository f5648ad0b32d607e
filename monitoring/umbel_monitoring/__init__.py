"""Umbel's Grafana dashboards and Prometheus alerts, as code: what the chart ships is generated here."""
