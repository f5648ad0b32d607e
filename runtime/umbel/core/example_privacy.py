"""A silo's part in differential privacy for examples: an adapter trains by DP-SGD, and metrics get noise here."""

from __future__ import annotations

import math
from collections.abc import Mapping

from umbel.core.work import JoinedJob
from umbel.privacy.noise import Noise
from umbel.sdk.api import Client, Unsupported
from umbel.sdk.context import Context, changed
from umbel.sdk.dp_sgd import DpSgd
from umbel.sdk.pooled import Pooled
from umbel.tensors.layout import Layout

NOISE = "spec.privacy.differentialPrivacy"
NOT_ENSURED = (
    f"{NOISE}.unit: Example needs a client from `umbel.torch.federate` or `federate_loss`, which Umbel can "
    "train by DP-SGD; write the client with one, or use unit: Member"
)


def unnoised(model: Layout) -> str:
    """Returns why the server cannot add the noise for a model; empty if it can. DP-SGD takes a model with buffers,
    because the adapter refuses a training that changes one."""
    for region in (it for it in model.regions if not it.trained):
        name = next(it.name for it in model.tensors if it.offset == region.start and it.count)
        remedy = "use GroupNorm in place of BatchNorm, and keep constants out of the model's state"
        return f"{NOISE}: the model's {name!r} is a buffer, which would leave the silos without noise; {remedy}"
    return ""


def dp_sgd(noise: Noise) -> DpSgd:
    return DpSgd(noise.terms.clip, noise.training(), secret=noise.seed is None, tight=noise.tight())


def check(app: Client, noise: Noise, context: Context) -> str:
    """Returns a line for people about this silo's noise. Raises Unsupported if DP-SGD cannot be ensured."""
    if not noise.terms.rounds:
        return "nothing is trained"
    method = getattr(app, "check_dp_sgd", None)
    if method is None:
        raise Unsupported(NOT_ENSURED)
    return str(method(changed(context, {"_dp_sgd": dp_sgd(noise)})))


def noised(job: JoinedJob, examples: int, metrics: Mapping[str, float], *place: object) -> dict[str, float]:
    """Returns what may leave the silo. One example changes the accuracy by at most one over their number."""
    assert job.noise is not None
    found = {}
    for name, width in job.noise.metric_widths(job.ranges).items():
        if name in metrics and not isinstance(metrics[name], Pooled):
            low, high = job.ranges[name]
            value = (low + high) / 2 if math.isnan(metrics[name]) else min(max(metrics[name], low), high)
            found[name] = value + width / examples * float(job.noise.normal(1, name, *place)[0])
    return found
