"""Says for ``--dry-run`` how a job spends its privacy budget, and how much noise that means."""

import contextlib
import math
import sys
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

from umbel.aggregation.member_dp import deviation
from umbel.client.environment.job_modules import imports_from
from umbel.client.environment.user_process import StartedBy
from umbel.client.loader import LoadError, load_code
from umbel.client.roles import Script
from umbel.client.scripts.client import ScriptClient, ScriptSettings
from umbel.client.scripts.stores import PackedCheckpoints
from umbel.core import example_dp
from umbel.errors import CliError, described
from umbel.job import FederatedJob
from umbel.privacy import counts
from umbel.privacy.noise import NOISE, Noise
from umbel.privacy.terms import TightNoiseTerms, noise_of
from umbel.runner.tables import Tables
from umbel.sdk.api import Client, Unsupported
from umbel.sdk.context import Context, Dataset


def noise_plan(
    job: FederatedJob, folder: Path, data: Mapping[str, Path], tables: Tables | None = None
) -> Iterator[str]:
    """Yields lines on the noise of a job with differential privacy. Raises CliError.

    Args:
        folder: The folder of the manifest.
        data: The path of each dataset.
        tables: The table settings of each dataset.
    """
    terms = noise_of(job)
    if terms is None:
        return
    noise = Noise(terms)
    plan = terms.plan
    planned = terms.spent(terms.rounds, terms.evaluations)
    yield f"Differential privacy for each {terms.unit.lower()}, at delta {terms.delta:g}:"
    spent = f"  {terms.rounds} rounds spend epsilon {planned:.3g}"
    if terms.bound:
        yield f"{spent} for a device that reaches maxParticipations ({terms.bound}), with repeated attempts"
    elif isinstance(terms, TightNoiseTerms):
        yield f"{spent} at most, with repeated attempts, by PLD accounting"
    else:
        yield f"{spent}; the rest of {terms.epsilon:g} is for repeated attempts"
    if terms.in_silos and not job.spec.pool:
        yield f"  the job ends as BudgetSpent once the silos have begun {plan.trainings} trainings each"
    elif not terms.bound:
        yield f"  the job ends as BudgetSpent after {plan.trainings} attempts"
    if not terms.rounds:
        yield "  nothing is trained"
    elif terms.unit == "Member":
        width = deviation(noise)
        updates = job.spec.rounds.updates or 1
        yield f"  noise multiplier {width / terms.clip:.4g}: each value of the mean gets noise of {width / updates:.3g}"
    else:
        yield from _in_silos(job, noise, folder, data, tables)
    widths = noise.metric_widths({metric.name: metric.range for metric in job.spec.metrics})
    divisor = "members that evaluate" if terms.unit == "Member" else f"held-out {terms.unit.lower()}s, in each silo"
    for metric in job.spec.metrics:
        is_mean = terms.in_silos and metric.name in widths and metric.name not in counts.SIZES
        width = widths.get(metric.name, 0) * (metric.range[1] - metric.range[0] if is_mean else 1)
        noised = f"gets noise of {'at most ' if is_mean else ''}{width:.4g} divided by the number of {divisor}"
        of_counts = terms.in_silos and metric.name in widths and not is_mean and metric.name != counts.ACCURACY
        subject = f"each count of {metric.name}" if of_counts else metric.name
        yield f"  {subject} {noised if metric.name in widths else 'is not released, as it lacks a min or a max'}"


def _in_silos(
    job: FederatedJob, noise: Noise, folder: Path, data: Mapping[str, Path], tables: Tables | None
) -> Iterator[str]:
    """The noise of DP-SGD depends on a silo's numbers of examples and steps, so the client's code is asked."""
    lines = []
    sizes = {}
    settings = job.spec.settings()
    with imports_from(str(folder)), contextlib.redirect_stdout(sys.stderr):
        for silo in job.spec.silos:
            dataset = Dataset(silo.dataset, data.get(silo.dataset), (tables or {}).get(silo.dataset))
            context = Context(silo.name, dataset, settings.of(silo.name), job.spec.seed)
            try:
                app = load_code(job.spec.app.reference, [str(folder)]).apply(
                    to_client=lambda client: client, to_script=partial(_start_script, job, noise, context)
                )
                summary = example_dp.check(app, noise, context)
                with contextlib.suppress(Exception):  # a job that only evaluates has not needed its data so far
                    sizes[silo.name] = int(app.num_examples(context))
            except (Unsupported, LoadError) as error:
                raise CliError(str(error)) from error
            except Exception as error:
                summary = (
                    f"the noise is unknown, because the client's code raised {described(error)}; is --data missing?"
                )
            lines.append(f"  {silo.name}: {summary}")
    yield from lines
    yield from _high_delta(noise.terms.delta, noise.terms.unit, sizes)


def _start_script(job: FederatedJob, noise: Noise, context: Context, script: Script) -> Client:
    """Runs the script up to its training, where it reports its noise and its number of examples."""
    if script.command.reads_data and context.dataset.path is None:
        raise FileNotFoundError(context.dataset.name)
    dp_sgd = example_dp.make_dp_sgd_settings(noise, {metric.name: metric.range for metric in job.spec.metrics})
    app = ScriptClient(script, ScriptSettings(StartedBy.SIMULATION, dp_sgd=dp_sgd), PackedCheckpoints(Path(), ""))
    with contextlib.closing(app):
        app.num_examples(context)
    return app


def _high_delta(delta: float, unit: str, sizes: Mapping[str, int]) -> Iterator[str]:
    """Yields a warning if delta is not below one over the number of protected units in the largest silo."""
    silo, size = max(sizes.items(), key=lambda item: item[1], default=("", 0))
    if delta * size >= 1:
        fault = f"{delta:g} allows about {delta * size:,.0f} of the {size:,} {unit.lower()}s of {silo} to be published"
        remedy = f"use a value well below 1 divided by that count, such as 1e-{math.ceil(math.log10(size)) + 1}"
        yield f"  warning: {NOISE}.delta: {fault}; {remedy}"
