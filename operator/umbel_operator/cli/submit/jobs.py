"""Creates, finds and follows FederatedJobs for `umbel submit`, `umbel.submit` and `umbel.attach`, as an author."""

import contextlib
import math
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from umbel.common.contracts import job_states
from umbel.errors import CliError
from umbel.runner.directory import RunDirectory, fresh_path
from umbel.runner.local import RunOutputs
from umbel.runner.progress import Presenter
from umbel.runner.supervisor import RunResult
from umbel.status import job_reasons as reasons
from umbel.status.job_reasons import look_up_state
from umbel.submitting import SubmittedJob
from umbel_operator.api import names
from umbel_operator.cli.job_marks import record_fetch
from umbel_operator.cli.outage_retrier import OutageRetrier
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.results import job_screen, lost_volume
from umbel_operator.cli.status_age import describe_status_age
from umbel_operator.cli.submit import creating, replacing
from umbel_operator.cli.submit.blocking import BlockingHub
from umbel_operator.cli.submit.early_reader import EarlyReader
from umbel_operator.cli.submit.hub_run import download_results, dump_manifest, tie_to_job
from umbel_operator.cli.submit.progress import JobProgress
from umbel_operator.cli.submit.submission import follow_to_results
from umbel_operator.kube import FEDERATED_JOB, ApiError, Kube, Object
from umbel_operator.kube.kubeconfig import AccessError

if TYPE_CHECKING:
    from umbel.api import Run


class WaitTimeoutError(CliError, TimeoutError):
    """Lets a pipeline tell a job that goes on from one that has failed."""


class HubJobs:
    """The jobs of one hub: the runtime's `HubClient`. Every method raises CliError."""

    def __init__(self, kubeconfig: Path | None, context: str | None) -> None:
        self._hub = BlockingHub(kubeconfig, context)
        self._confirmed_uid = ""  # of the job whose deletion the user has confirmed

    def create(self, manifest: Object, namespace: str | None) -> SubmittedJob:
        async def create(kube: Kube) -> Object:
            job = await creating.complete_manifest(kube, manifest, namespace)
            meta = job["metadata"]
            try:
                return await kube.create(job)
            except ApiError as error:
                if error.status != 409 or not meta.get("name"):
                    raise
                attach = f"umbel.attach({meta['name']!r}, namespace={meta['namespace']!r})"
                remedy = f"choose another name, or follow or delete that job with {attach}"
                raise CliError(f"metadata.name: job {meta['name']} already exists on the hub; {remedy}") from None

        return JobOnHub(self._hub, self._hub.call(create))

    def attach(self, name: str, namespace: str | None) -> SubmittedJob:
        async def find(kube: Kube) -> Object:
            where = creating.choose_namespace(kube, namespace)
            job = await kube.get(FEDERATED_JOB, creating.checked_name("name", name), where)
            if job is None:
                raise CliError(f"job {name} not found in namespace {where}; `kubectl get fj` lists the jobs")
            return job

        return JobOnHub(self._hub, self._hub.call(find))

    def check_name(
        self, name: str, namespace: str | None, *, replace: bool, yes: bool, datasets: Mapping[str, str]
    ) -> None:
        self._confirmed_uid = replacing.check_name(
            self._hub, name, namespace, replace=replace, yes=yes, datasets=datasets
        )

    def start(self, manifest: Object, namespace: str | None, run: RunDirectory, *, replace: bool) -> None:
        async def start(kube: Kube) -> None:
            job = await replacing.replace_job(
                kube, manifest, namespace, replace=replace, confirmed_uid=self._confirmed_uid
            )
            tie_to_job(run, job, kube, self._hub.kubeconfig)

        self._hub.call(start)

    def follow(self, run: RunDirectory, presenter: Presenter) -> tuple[RunResult, RunOutputs]:
        return self._hub.call(lambda kube: follow_to_results(kube, run, presenter))


class JobOnHub(SubmittedJob):
    """One job, by its uid: a later job of the same name is never touched."""

    def __init__(self, hub: BlockingHub, job: Object) -> None:
        self.name = job["metadata"]["name"]
        self.namespace = job["metadata"]["namespace"]
        self._uid = job["metadata"]["uid"]
        self._run_uid = names.job_uid(job)
        self._hub = hub

    def __repr__(self) -> str:
        return f"<SubmittedJob {self.namespace}/{self.name}>"

    def wait(self, *, out: str | Path | None = None, quiet: bool = False, timeout: float | None = None) -> Run:
        from umbel_operator.cli.submit.run_object import HubRun

        if timeout is not None and not (isinstance(timeout, int | float) and timeout > 0):
            raise CliError(f"timeout: {timeout!r} is not a positive number; pass seconds, or None for no limit")
        self._open_earlier_results(out)  # refuses now, and not after days
        wait_again = f"umbel.attach({self.name!r}, namespace={self.namespace!r}).wait()"
        progress = JobProgress()
        show: Callable[[Object], None] = (lambda _: None) if quiet else progress.show
        deadline = time.monotonic() + (timeout or math.inf)
        timed_out = WaitTimeoutError(f"{self.name}: timed out waiting; the job continues: {wait_again}")

        def show_until_deadline(job: Object) -> None:
            # Checked between requests, because a cancelled one leaves its socket open.
            if time.monotonic() > deadline:
                raise timed_out
            show(job)

        async def follow(kube: Kube) -> Run:
            async with EarlyReader(kube) as early:
                return await follow_to_run(kube, early)

        async def follow_to_run(kube: Kube, early: EarlyReader) -> Run:
            retrier = OutageRetrier(kube, progress.notify, deadline)
            try:
                job = await retrier.call(lambda: self._read(kube))
                job = await early.follow_job(retrier, job, show_until_deadline)
            except (ApiError, AccessError) as error:
                if time.monotonic() > deadline:
                    raise timed_out from error
                raise
            show(job)
            progress.end_line()
            self._raise_if_failed(job)
            if await lost_volume.has_lost_volume(kube, job):
                raise CliError(f"{self.name}: is Complete, but {lost_volume.ADVICE}")
            directory = self._open_earlier_results(out) or self._make_directory(kube, job, out)
            reader = await early.take()
            try:
                # A download is not cut off, or a loop of short waits would never get a large model.
                await retrier.call(lambda: download_results(kube, job, directory, reader), uses_pods=True)
            except CliError as error:  # a pipeline must not take this for a reason to train again
                fault = f"is Complete, but its results were not fetched: {error}"
                raise CliError(f"{self.name}: {fault}\nTo fetch them without training again: {wait_again}") from None
            await record_fetch(kube, job, progress.notify)
            if directory.facts.output_error:
                progress.notify(f"warning: {directory.facts.output_error}")
            return HubRun(directory.facts.outcome, directory.facts.reason, directory.path)

        try:
            return self._hub.call(follow)
        except KeyboardInterrupt as interrupt:
            interrupt.add_note(f"The job continues: {wait_again}")
            raise
        except WaitTimeoutError:  # an OSError, like every TimeoutError
            raise
        except OSError as error:
            raise CliError(f"the results cannot be written: {error}; choose another directory with out=") from None
        finally:
            progress.end_line()

    def status(self) -> str:
        async def describe(kube: Kube) -> str:
            job = await self._read(kube)
            age = await describe_status_age(kube, job)
            advice = lost_volume.ADVICE if await lost_volume.has_lost_volume(kube, job) else ""
            return "\n".join(job_screen.lines(job, age=age, next_step=advice))

        return self._hub.call(describe)

    def suspend(self) -> None:
        self._set_suspend(suspend=True)

    def resume(self) -> None:
        self._set_suspend(suspend=False)

    def delete(self) -> None:
        self._hub.call(lambda kube: creating.delete_job(kube, self.name, self.namespace, self._uid))

    def _raise_if_failed(self, job: Object) -> None:
        if job_state(job) == reasons.FAILED:
            advice = look_up_state(reasons.FAILED).advice.format(job=f"{self.name} -n {self.namespace}")
            raise CliError("\n".join([f"{self.name}: {job_screen.headline(job)}", *job_screen.warnings(job), advice]))

    def _set_suspend(self, *, suspend: bool) -> None:
        async def patch(kube: Kube) -> None:
            state = job_state(await self._read(kube))
            if state in job_states.ENDED:
                fault = f"is {state}, so it cannot be {'suspended' if suspend else 'resumed'}"
                raise CliError(f"{self.name}: {fault}; delete it, or reference it in a new job's spec.continueFrom")
            body = {"metadata": {"uid": self._uid}, "spec": {"suspend": suspend}}
            await kube.patch(FEDERATED_JOB, self.name, self.namespace, body)

        self._hub.call(patch)

    async def _find(self, kube: Kube) -> Object | None:
        job = await kube.get(FEDERATED_JOB, self.name, self.namespace)
        return job if job is not None and job["metadata"]["uid"] == self._uid else None

    async def _read(self, kube: Kube) -> Object:
        job = await self._find(kube)
        if job is None:
            raise CliError(f"{self.name}: was deleted; `umbel model list` shows whether its model still exists")
        return job

    def _open_earlier_results(self, out: str | Path | None) -> RunDirectory | None:
        """Returns the directory if an earlier wait for this job has made it. Raises CliError if it holds other work."""
        if out is None or not Path(out).exists() or (Path(out).is_dir() and not any(Path(out).iterdir())):
            return None
        with contextlib.suppress(CliError):
            directory = RunDirectory.open(Path(out))
            if directory.facts.uid == self._run_uid:
                return directory
        raise CliError(
            f"out: {out} is not an empty directory and does not contain this job's results; specify a new directory"
        )

    def _make_directory(self, kube: Kube, job: Object, out: str | Path | None) -> RunDirectory:
        path = Path(out) if out else fresh_path(self.name)
        directory = RunDirectory.create(path, path / "job.yaml", {}, text=dump_manifest(job))
        directory.facts.source = str(self.code or directory.path)
        tie_to_job(directory, job, kube, self._hub.kubeconfig)  # at once, so that a download can be repeated
        return directory
