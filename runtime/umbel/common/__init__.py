"""Utilities shared by the runtime and the control plane. They import nothing else from Umbel.

The modules can be read in any order.
"""
