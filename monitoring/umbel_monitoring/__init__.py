"""Generates the Grafana dashboards and Prometheus alerts that the charts ship."""
