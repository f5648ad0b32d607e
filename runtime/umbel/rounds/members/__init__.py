"""Keeps track of a job's members and selects those that train. They are silos, devices or virtual clients.

Start with `membership`, which also says how long an absent silo is waited for. `pool_membership` selects devices.
"""
