"""Frees the disk space that deleted jobs use in a silo, for `umbel agent prune`.

Begin at `leftovers`.

leftovers   what can be removed, and the decision whether it is
hub_usage   asks the hub what its jobs still use
on_machine  finds and removes folders and images
in_cluster  finds and removes volumes
"""
