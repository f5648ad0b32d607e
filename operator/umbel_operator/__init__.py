"""Umbel's control plane: the operator of a hub, the agents of its silos, and their commands.

Start with `hub` or `agent`.
"""
