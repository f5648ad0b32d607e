"""A silo's side of spec.results.compareWith. The silo knows the baselines' metrics, so it evaluates no extra model."""

import asyncio
import json
import logging
from concurrent.futures import Future
from dataclasses import asdict
from pathlib import Path

from umbel.client.reporting import notices, own_metrics
from umbel.common import files
from umbel.common.contracts.gain_baselines import (
    ALONE,
    BEST_ALONE,
    DATA,
    INITIAL,
    BaselineMetrics,
    describe_training,
    select_baselines,
)
from umbel.core.evaluation_sums import describe_evaluation
from umbel.manifest.merging import ROLE_KEY
from umbel.privacy.terms import PrivacyFile
from umbel.provenance.data_digest import DataDigest
from umbel.sdk.data_names import without_result
from umbel.wire import umbel_pb2 as pb
from umbel.wire.evaluations import metrics_of

log = logging.getLogger("umbel.client")

INITIAL_FILE = "initial-metrics.json"
SOURCES = {
    ALONE: "shared trial with the job's settings",
    BEST_ALONE: "shared trial with the job's settings",
    INITIAL: "evaluation of the initial model",
}


class OwnBaselines:
    """The baselines of one silo. Only the ``approved`` terms can make it send any, and never the server."""

    def __init__(self, approved: PrivacyFile | None, silo: str, state: Path) -> None:
        self._approved = approved
        self._silo = silo
        self._state = state
        self._welcome = pb.Welcome()
        self._digest: Future[DataDigest] | None = None
        self._reported: set[str] = set()  # the baselines whose lack is in the log

    def join(self, welcome: pb.Welcome, digest: Future[DataDigest]) -> None:
        """Remembers the job that the silo has joined.

        Args:
            digest: The digest of the data with which this process has started.
        """
        self._welcome = welcome
        self._digest = digest

    async def add_to(self, report: pb.Evaluation, task: pb.Task) -> None:
        """Adds the values of the baselines that were measured on the report's rows. Call it before masking."""
        if self._digest is None:
            return
        # A job that compares nothing must not wait for the digest of a large dataset.
        self._digest.add_done_callback(lambda digest: self._note_setup(task, digest.result()))
        if self._approved is None:
            return
        terms = self._approved.terms
        if terms.comparison is None or terms.noise is not None or terms.only_evaluates(self._silo):
            return
        data = (await asyncio.wrap_future(self._digest)).value or ""
        min_examples = terms.min_examples if terms.by_silo else 0
        current = describe_evaluation(data, report.num_examples, metrics_of(report, terms.metrics), min_examples)
        if task.round == 0:
            return self._save_initial(current)
        candidates = {
            ALONE: self._approved.trials,
            BEST_ALONE: self._approved.best_trials,
            INITIAL: self._load_initial(),
        }
        baselines = {}
        for name in candidates.keys() & terms.comparison.baselines:
            if fitting := [baseline for baseline in candidates[name] if baseline.has_rows_of(current)]:
                baselines[name] = fitting[0]
            elif name not in self._reported:
                self._report_lack(name, has_other_rows=bool(candidates[name]))
        report.baselines.update(select_baselines(current, baselines, by_silo=terms.by_silo))

    def _report_lack(self, baseline: str, *, has_other_rows: bool) -> None:
        self._reported.add(baseline)
        source = SOURCES[baseline]
        why = f"its {source} had other data or held-out examples" if has_other_rows else f"it has no {source}"
        text = f"spec.results.compareWith: this silo is excluded from {baseline}, since {why}"
        log.warning(text)
        notices.Notices(self._state).tell(notices.ROUND, text)

    def _note_setup(self, task: pb.Task, digest: DataDigest) -> None:
        """`umbel agent metrics` needs this to know whether a trial fits, in every job."""
        welcome = self._welcome
        if welcome.initial_model and (self._state / own_metrics.FILE).exists():
            config = without_result(json.loads(welcome.config_json or "{}"))
            config.pop(ROLE_KEY, None)  # in a trial, a test silo trains as well
            setup = describe_training(config, welcome.seed, task.rounds, welcome.initial_model)
            own_metrics.note_setup(self._state, welcome.job_uid, task.round, setup | {DATA: digest.value or ""})

    def _save_initial(self, evaluation: BaselineMetrics) -> None:
        content = json.dumps({self._welcome.job_uid: asdict(evaluation)})
        try:
            files.replace(self._state / INITIAL_FILE, content.encode(), durable=True)
        except OSError as error:
            log.warning("%s cannot be written: %s", self._state / INITIAL_FILE, error.strerror)

    def _load_initial(self) -> list[BaselineMetrics]:
        try:
            return [BaselineMetrics(**json.loads((self._state / INITIAL_FILE).read_bytes())[self._welcome.job_uid])]
        except OSError, ValueError, KeyError, TypeError:
            return []
