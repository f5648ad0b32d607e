"""Sends a job's published results to the experiment trackers of ``spec.tracking``. Start with `follower`."""
