"""The kinds of pooled metrics, with one class for each.

A silo sends a metric as the name of its kind, and as cells: numbers by an integer key. `base.MetricKind` defines what a
class does with them. To add a kind, write its class, list it in `registry`, and add its function to `umbel.metrics`.
"""
