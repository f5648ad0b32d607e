"""The hub's name for `umbel.status.job_reasons`."""

from umbel.status.job_reasons import *  # noqa: F403
