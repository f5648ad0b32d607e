"""Runs programs as an ordinary user, whoever runs the tests."""

from umbel_cluster.tools import installed

# The test's user still owns the files, but has an ordinary user id and none of root's powers.
USER = 1000
ORDINARY = [installed("unshare"), "--user", f"--map-user={USER}", f"--map-group={USER}", "--"]
