"""Tries a job's image as the server's pod would run it."""

from __future__ import annotations

import json
import math

from umbel.errors import CliError
from umbel.images.builder import Builder, last_line
from umbel.images.probe import PROGRAM, ProbeResult
from umbel.job import FederatedJob
from umbel.manifest.fields.quantity import parse

DEFAULT_LIMIT = "4Gi"  # of a server whose job sets none
SERVER_BYTES = 100 << 20  # a server without a model


def app_of(job: FederatedJob) -> str:
    """Returns the argument of `umbel.images.probe`."""
    spec = job.spec
    if spec.app.program is not None:
        return json.dumps([PROGRAM, spec.app.client, spec.app.program])
    return json.dumps(
        [
            f"--client={spec.app.client}",
            f"--seed={spec.seed}",
            f"--config={json.dumps(dict(spec.app.config))}",
            f"--local-parameters={json.dumps(list(spec.model.local_parameters))}",
            *(["--optional"] if spec.model.initial.from_ != "App" else []),
        ]
    )


def try_initial(builder: Builder, image: str, job: FederatedJob) -> ProbeResult:
    """Raises CliError if `initial` fails."""
    done = builder.run(image, ["python", "-m", "umbel.images.probe", app_of(job)])
    if done.returncode == 0:
        return ProbeResult(*json.loads(last_line(done.stdout)))
    if own := [line.removeprefix("umbel: ") for line in done.stderr.splitlines() if line.startswith("umbel: ")]:
        remedy = "a pod is offline, read-only and not root, so put what the code needs into the image, outside /tmp"
        raise CliError(f"{image} would fail in a pod: {own[-1]}; {remedy}")
    remedy = f"check that `{builder.program} run` works here, and that the base is Umbel's client image 0.2 or later"
    raise CliError(f"{image} cannot be tried: {last_line(done.stderr)}; {remedy}, or give --no-check")


def memory_warning(job: FederatedJob, measured: ProbeResult) -> str:
    """Returns a line if the server needs more memory than its limit, and else "".

    The server holds the model, its frames and two updates, and 8 bytes for each value of the sum. This is a lower
    bound, because a strategy's state comes on top. `initial` has ended before all that is reserved.
    """
    resources = job.spec.server.resources
    limit = resources.limits.get("memory") or max(DEFAULT_LIMIT, resources.requests.get("memory", "0"), key=parse)
    needed = SERVER_BYTES + max(measured.peak, 4 * measured.size + 8 * measured.values)
    if needed <= parse(limit):
        return ""
    advice = math.ceil(1.5 * needed / (1 << 30))
    return (
        f"spec.server.resources.limits.memory: the server gets {limit}, but the model needs at least {needed >> 20}Mi; "
        f"set it to {advice}Gi"
    )
