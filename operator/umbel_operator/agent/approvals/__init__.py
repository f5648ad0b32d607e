"""Queues approval requests for the silo's administrator, and looks up decisions. The hub can write neither.

Start with `queue`.
"""
