"""Finds jobs that wait for each other in the queues of Kubernetes silos. Pure.

A site's queue, such as Kueue, admits each client on its own, and a pod has no time limit. So if every job of a cycle is
queued in a silo where the next one runs, none of them ever gets its quorum. Slurm's time limits end such cycles.
"""

from umbel_operator.hub.job_queue import JobQueue, Request, Turn


def deadlocked_older_jobs(turn: Turn, queue: JobQueue) -> list[Request]:
    """Returns the jobs that wait for this job's silos, in cycles in which this job is the youngest.

    Every cycle has exactly one youngest job, so one job yields, and the oldest job never does.
    """
    request = turn.request
    if not request.gated:
        return []
    admitted = (other.request for other in queue.others(turn) if other.stage == "Admitted")
    unvisited = {other.uid: other for other in admitted if other.gated and other.rank < request.rank}
    reached = [request]
    for waiting in reached:  # a breadth-first search, which extends the list
        holders = [uid for uid, other in unvisited.items() if waiting.gated & other.running]
        reached += [unvisited.pop(uid) for uid in holders]
    return [other for other in reached[1:] if other.gated & request.running]
