"""Creates, finds and follows FederatedJobs for `umbel.submit` and `umbel.attach`, with the rights of an author."""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
import time
from collections.abc import Callable
from pathlib import Path

import yaml

from umbel.api import Run
from umbel.errors import CliError
from umbel.manifest.fields.scalars import LABEL
from umbel.manifest.yaml_io import Dumper
from umbel.runner.directory import RunDirectory, fresh_path
from umbel.submitting import SubmittedJob
from umbel_operator import names
from umbel_operator.cli import following
from umbel_operator.cli.outage_retrier import OutageRetrier
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.results import job_screen
from umbel_operator.cli.status_age import describe_status_age
from umbel_operator.cli.submit.blocking import BlockingHub
from umbel_operator.cli.submit.hub_run import download_results
from umbel_operator.cli.submit.progress import JobProgress
from umbel_operator.hub import reasons
from umbel_operator.kube import FEDERATED_JOB, ApiError, Kube, Object
from umbel_operator.kube.kubeconfig import AccessError

# A manifest that was read from a cluster has these fields. The API server sets them anew.
SET_BY_API_SERVER = ("uid", "resourceVersion", "generation", "creationTimestamp", "deletionTimestamp", "managedFields")


class WaitTimeoutError(CliError, TimeoutError):
    """Lets a pipeline tell a job that goes on from one that has failed."""


class HubJobs:
    """The jobs of one hub: the runtime's `HubClient`. Every method raises CliError."""

    def __init__(self, kubeconfig: Path | None, context: str | None) -> None:
        self._hub = BlockingHub(kubeconfig, context)

    def create(self, manifest: Object, namespace: str | None) -> SubmittedJob:
        async def create(kube: Kube) -> Object:
            meta = {field: value for field, value in manifest["metadata"].items() if field not in SET_BY_API_SERVER}
            annotations = {**await _submitter_annotation(kube), **(meta.get("annotations") or {})}
            metadata = {**meta, "namespace": _namespace(kube, namespace), "annotations": annotations}
            try:
                return await kube.create({**manifest, "metadata": metadata})
            except ApiError as error:
                if error.status != 409 or not meta.get("name"):
                    raise
                attach = f"umbel.attach({meta['name']!r}, namespace={metadata['namespace']!r})"
                remedy = f"choose another name, or follow or delete that job with {attach}"
                raise CliError(f"metadata.name: the hub has a job {meta['name']} already; {remedy}") from None

        return JobOnHub(self._hub, self._hub.call(create))

    def attach(self, name: str, namespace: str | None) -> SubmittedJob:
        async def find(kube: Kube) -> Object:
            where = _namespace(kube, namespace)
            job = await kube.get(FEDERATED_JOB, _checked_name("name", name), where)
            if job is None:
                raise CliError(f"{name}: namespace {where} has no such job; `kubectl get fj` lists the jobs")
            return job

        return JobOnHub(self._hub, self._hub.call(find))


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
        if timeout is not None and not (isinstance(timeout, int | float) and timeout > 0):
            raise CliError(f"timeout: {timeout!r} is not a positive number; pass seconds, or None for no limit")
        self._open_earlier_results(out)  # refuses now, and not after days
        wait_again = f"umbel.attach({self.name!r}, namespace={self.namespace!r}).wait()"
        progress = JobProgress()
        show: Callable[[Object], None] = (lambda _: None) if quiet else progress.show
        deadline = time.monotonic() + (timeout or math.inf)
        timed_out = WaitTimeoutError(f"{self.name}: the wait has timed out; the job goes on: {wait_again}")

        def show_until_deadline(job: Object) -> None:
            # Checked between requests, because a cancelled one leaves its socket open.
            if time.monotonic() > deadline:
                raise timed_out
            show(job)

        async def follow(kube: Kube) -> Run:
            retrier = OutageRetrier(kube, progress.notify, deadline)
            try:
                job = await retrier.call(lambda: self._read(kube))
                job = await following.follow_job(retrier, job, show_until_deadline)
            except (ApiError, AccessError) as error:
                if time.monotonic() > deadline:
                    raise timed_out from error
                raise
            show(job)
            progress.end_line()
            if job_state(job) == reasons.FAILED:
                advice = job_screen.NEXT[reasons.FAILED].format(job=f"{self.name} -n {self.namespace}")
                raise CliError(
                    "\n".join([f"{self.name}: {job_screen.headline(job)}", *job_screen.warnings(job), advice])
                )
            directory = self._open_earlier_results(out) or self._make_directory(job, out)
            try:
                # A download is not cut off, or a loop of short waits would never get a large model.
                return await retrier.call(lambda: download_results(kube, job, directory), uses_pods=True)
            except CliError as error:  # a pipeline must not take this for a reason to train again
                fault = f"is Complete, but its results were not fetched: {error}"
                raise CliError(f"{self.name}: {fault}\nTo fetch them without training again: {wait_again}") from None

        try:
            return self._hub.call(follow)
        except KeyboardInterrupt as interrupt:
            interrupt.add_note(f"The job goes on: {wait_again}")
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
            return "\n".join(job_screen.lines(job, age=await describe_status_age(kube, job)))

        return self._hub.call(describe)

    def suspend(self) -> None:
        self._set_suspend(suspend=True)

    def resume(self) -> None:
        self._set_suspend(suspend=False)

    def delete(self) -> None:
        async def delete(kube: Kube) -> None:
            await kube.delete(FEDERATED_JOB, self.name, self.namespace, uid=self._uid)
            while await self._find(kube) is not None:  # noqa: ASYNC110 - the operator first removes its clients
                await asyncio.sleep(following.LOOK_SECONDS)

        self._hub.call(delete)

    def _set_suspend(self, *, suspend: bool) -> None:
        async def patch(kube: Kube) -> None:
            state = job_state(await self._read(kube))
            if state in (reasons.COMPLETE, reasons.FAILED):
                fault = f"is {state}, so it cannot be {'suspended' if suspend else 'resumed'}"
                raise CliError(f"{self.name}: {fault}; delete it, or name it in a new job's spec.continueFrom")
            body = {"metadata": {"uid": self._uid}, "spec": {"suspend": suspend}}
            await kube.patch(FEDERATED_JOB, self.name, self.namespace, body)

        self._hub.call(patch)

    async def _find(self, kube: Kube) -> Object | None:
        job = await kube.get(FEDERATED_JOB, self.name, self.namespace)
        return job if job is not None and job["metadata"]["uid"] == self._uid else None

    async def _read(self, kube: Kube) -> Object:
        job = await self._find(kube)
        if job is None:
            raise CliError(f"{self.name}: was deleted; `umbel model list` shows whether its model is left")
        return job

    def _open_earlier_results(self, out: str | Path | None) -> RunDirectory | None:
        """Returns the directory if an earlier wait for this job has made it. Raises CliError if it holds other work."""
        if out is None or not Path(out).exists() or (Path(out).is_dir() and not any(Path(out).iterdir())):
            return None
        with contextlib.suppress(CliError):
            directory = RunDirectory.open(Path(out))
            if directory.facts.uid == self._run_uid:
                return directory
        raise CliError(f"out: {out} is not an empty directory, nor one with this job's results; name a new one")

    def _make_directory(self, job: Object, out: str | Path | None) -> RunDirectory:
        metadata = {"name": self.name, "namespace": self.namespace}
        manifest = {"apiVersion": job["apiVersion"], "kind": job["kind"], "metadata": metadata, "spec": job["spec"]}
        text = yaml.dump(manifest, Dumper=Dumper, sort_keys=False, allow_unicode=True)
        path = Path(out) if out else fresh_path(self.name)
        directory = RunDirectory.create(path, path / "job.yaml", {}, text=text.encode())
        directory.facts.uid = self._run_uid  # at once, so that an interrupted download can be repeated
        directory.facts.source = str(self.code or directory.path)
        directory.save()
        return directory


async def _submitter_annotation(kube: Kube) -> dict[str, str]:
    """Names the caller, which a hub may require, and tells its silos if it checks that."""
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}
    try:
        answer = await kube.request("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", body=review)
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        return {}
    return {names.SUBMITTER: answer["status"]["userInfo"]["username"]}


def _namespace(kube: Kube, namespace: str | None) -> str:
    return _checked_name("namespace", namespace or kube.access.namespace)


def _checked_name(argument: str, name: object) -> str:
    """Raises CliError, because the name becomes a part of a request's path."""
    if not isinstance(name, str) or not re.fullmatch(LABEL, name):
        raise CliError(f"{argument}: {name!r} is not a name on a hub; use lower-case letters, digits and '-'")
    return name
