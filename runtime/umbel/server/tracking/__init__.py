"""Sends what a job has released to the experiment trackers of ``spec.tracking``. Begin at `follower`."""
