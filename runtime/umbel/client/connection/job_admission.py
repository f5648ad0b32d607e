"""Decides at each Welcome whether a device's owner has approved the privacy budget that the job would spend."""

import math

from umbel.client.connection.member import RefusedError
from umbel.client.storage.job_ledger import JobLedger
from umbel.wire import umbel_pb2 as pb


class JobNotApproved(RefusedError):
    """The job has differential privacy, and --jobs does not cover its budget."""


class JobFinished(JobNotApproved):
    """The job has differential privacy, and the device has its final model already."""

    def __init__(self, uid: str) -> None:
        super().__init__("this device has finished the server's job")
        self.uid = uid


def admit_job(ledger: JobLedger, welcome: pb.Welcome) -> None:
    """Prepares the ledger for the server's job. A job without differential privacy is counted, but not limited here.

    Raises:
        JobNotApproved: The device must not join the job.
        DiskFault: The state cannot be written.
    """
    uid = welcome.job_uid
    if welcome.noise_json and uid != ledger.current:
        _require_budget(ledger, uid)
    if uid != ledger.current and not ledger.has_closed(uid):
        ledger.open(uid)


def _require_budget(ledger: JobLedger, uid: str) -> None:
    if ledger.limit == math.inf:
        raise JobNotApproved(
            "--jobs all cannot be combined with differential privacy, because each job costs its own epsilon; set "
            "--jobs to the number of jobs that this device's total budget allows"
        )
    if ledger.may_join(uid):
        return
    if ledger.has_model_of(uid):
        raise JobFinished(uid)
    if ledger.has_closed(uid):
        raise JobNotApproved("this device has left the server's job for good; set --jobs to wait for the next job")
    raise JobNotApproved(
        f"the server's job would cost another privacy budget, and this device's job count is already {ledger.used}; "
        f"to approve that cost, set --jobs {ledger.used + 1}"
    )
