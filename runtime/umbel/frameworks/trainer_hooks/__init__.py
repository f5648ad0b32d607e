"""Connects a Lightning or transformers trainer to the round, whether an adapter or the user's `train` created it.

This package is therefore a layer below the torch adapter, which both libraries' adapters build on.
"""
