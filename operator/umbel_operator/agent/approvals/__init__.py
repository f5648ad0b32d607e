"""The requests that a silo's administrator has to approve, and the answers. The hub can write neither of them.

Begin at `request`.
"""
