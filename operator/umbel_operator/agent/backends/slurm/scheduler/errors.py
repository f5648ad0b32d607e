"""Explains the errors of Slurm's commands. Pure."""

import re

# sbatch reports every limit as "violates accounting/QOS policy (job submit limit, ...)". The line before that names the
# limit, as in "sbatch: error: AssocMaxSubmitJobLimit".
LIMIT = r"error: ((?:Assoc|QOS)\w+)\s*$"
ACCOUNTING = r"accounting/QOS policy"
LIMITS = (
    (r"Submit", "this account has reached the site's limit on queued jobs"),
    (r"Wall|TimeLimit", "the job requests more time than its account or quality of service allows"),
    (r"", "the job requests more resources than its account or quality of service allows"),
)
OUTCOME = r"Batch job submission failed: (.*)"
# Patterns of Slurm's messages, with explanations for the silo's administrator.
REFUSALS = (
    (r"invalid partition", "there is no such partition; check the site file"),
    (r"invalid account|account/partition combination", "the account may not be used here; check the site file"),
    (r"invalid qos", "there is no such quality of service, or the account may not use it; check the site file"),
    (
        r"generic resource|\bgres\b",
        "the site has no such GPUs or other generic resources; compare slurm.gpuType with `sinfo -o %G`",
    ),
    (r"memory specification", "no node has as much memory as the job requests"),
    (r"cpu count|more processors|ntasks", "no node has as many CPUs as the job requests"),
    (r"node count", "the partition has fewer nodes than the job requests"),
    (r"feature specification|constraint", "no node has the features of the site file's constraint"),
    (r"reservation", "the reservation in the site file cannot be used"),
    (r"requested node configuration", "no node has the resources that the job requests, such as GPUs of slurm.gpuType"),
    (r"time limit", "the job requests more time than the partition allows"),
    (r"invalid user|user_?id|not authorized|access/permission denied|permission", "permission denied for this user"),
)
TEMPORARY = (
    r"unable to contact|connect failure|connection refused|timed out|temporarily|try again|retry"
    r"|zero bytes|backup controller|munge|authentication|insufficient|slurmdbd"
    r"|connection reset|i/o error|database"
)
ARRIVED = r"timed out|zero bytes|connection reset|message receive|i/o error"  # reported after the request was sent
NOT_HEARD = "the scheduler is not responding"


def is_temporary(message: str) -> bool:
    """Whether the scheduler did not answer, or could not."""
    return re.search(TEMPORARY, _outcome(message), re.IGNORECASE) is not None


def is_full_queue(message: str) -> bool:
    """Whether a submission was refused because too many jobs are queued. This passes by itself, but a limit on a job's
    size or time does not."""
    return "Submit" in _limit(message)


def may_have_arrived(message: str) -> bool:
    """Whether the job may exist although its submission failed with this message."""
    return re.search(ARRIVED, _outcome(message), re.IGNORECASE) is not None


def explained(message: str) -> str:
    """Returns an explanation with the command's own message, in one line of bounded length."""
    quoted = " / ".join(line.strip() for line in message.splitlines() if line.strip())[:400] or "no output"
    if _limit(message) or re.search(ACCOUNTING, message):
        words = next(words for pattern, words in LIMITS if re.search(pattern, _limit(message)))
        return f"{words} ({quoted})"
    for pattern, words in REFUSALS:
        if re.search(pattern, message, re.IGNORECASE):
            return f"{words} ({quoted})"
    return f"{NOT_HEARD} ({quoted})" if is_temporary(message) else f"the scheduler rejected the request ({quoted})"


def _outcome(message: str) -> str:
    """Returns the scheduler's own answer to a submission, without what the site's plugins say beside it; the whole
    message if there is no such answer."""
    match = re.search(OUTCOME, message)
    return message if match is None else match[1]


def _limit(message: str) -> str:
    """Returns Slurm's name of the accounting limit that was exceeded; "" if the message names none."""
    match = re.search(LIMIT, message, re.MULTILINE)
    return match[1] if match is not None else ""
