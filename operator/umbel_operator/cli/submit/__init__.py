"""Implements `umbel submit`, `umbel.submit` and `umbel.attach`, reusing code from `umbel status` and `umbel model`.

jobs        the interface that the runtime calls; start here
submission  follows the job of `umbel submit` to its results
creating    creates and deletes a job
replacing   decides whether a new job may replace an earlier job of its name
hub_run     fills the directory of a run from the job's volume
run_object  the result that `umbel.submit` returns to Python code
as_run      shows a job as `umbel run` shows a local one
progress    shows a progress bar, for `umbel.submit`
blocking    calls the hub from synchronous code
"""
