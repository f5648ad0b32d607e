"""Gets a job's results to ``spec.model.output.uri``: checks that destination early, and retries the upload."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

from umbel.job import FederatedJob
from umbel.sdk.questions import RESULT_FILE
from umbel.server.storage import model_uri
from umbel.server.storage.model_uri import ModelUriError
from umbel.server.telemetry.logs import Log
from umbel.server.telemetry.publication import Publication

MODEL_FILE = "model.safetensors"
RETRY_PAUSES = (5.0, 10.0, 20.0, 40.0, 60.0, 60.0, 60.0, 60.0)  # in seconds, over five minutes in all
RECHECK_SECONDS = 60.0


def model_target(uri: str) -> str:
    """Returns the URI of the final model. A URI that ends with a slash names a folder, as for the initial model."""
    return uri + MODEL_FILE if uri.endswith("/") else uri


def result_target(uri: str, name: str = RESULT_FILE) -> str:
    """Returns the URI of a program's file. A program's output is always a folder."""
    return f"{uri.rstrip('/')}/{name}"


async def refuse_unwritable(job: FederatedJob, state: Path) -> None:
    """Refuses a new job whose output can never be written. A job with progress goes on, and gets a warning.

    Raises:
        ModelUriError: The driver is missing, or the destination rejects the upload.
    """
    uri = job.spec.model.output.uri
    if not uri or _has_progress(state):
        return
    try:
        await asyncio.to_thread(model_uri.check_writable, _target(job, uri))
    except ModelUriError as error:
        if not error.is_transient:
            raise


def _has_progress(state: Path) -> bool:
    return any(state.glob("checkpoints/checkpoint-*")) or (state / "program").exists()


def _target(job: FederatedJob, uri: str) -> str:
    return result_target(uri) if job.spec.app.program else model_target(uri)


class ModelOutput:
    """Checks and writes the destination in `Publication.output_uri`, which an edit of the job may change."""

    def __init__(
        self, job: FederatedJob, publication: Publication, log: Log, pauses: Sequence[float] = RETRY_PAUSES
    ) -> None:
        self._job = job
        self._publication = publication
        self._log = log
        self._pauses = pauses

    @contextlib.asynccontextmanager
    async def watched(self) -> AsyncIterator[None]:
        """Checks the destination during the block: at once, after each edit, and for as long as it is not writable."""
        watcher = asyncio.create_task(self._watch())
        try:
            yield
        finally:
            watcher.cancel()

    async def _watch(self) -> None:
        publication = self._publication
        while True:
            publication.output_edited.clear()
            uri = publication.output_uri
            try:
                if uri:
                    await asyncio.to_thread(model_uri.check_writable, _target(self._job, uri))
                publication.output_warning = ""
            except ModelUriError as error:
                self._warn(str(error))
            await self._wait_for_edit(RECHECK_SECONDS if publication.output_warning else None)

    async def upload(self, write: Callable[[str], Awaitable[None]]) -> None:
        """Calls ``write`` until it succeeds or the retries are used up, and publishes the outcome.

        Args:
            write: Gets the job's current URI, and may raise ModelUriError.
        """
        publication = self._publication
        pauses = iter(self._pauses)
        while uri := publication.output_uri:
            publication.output_edited.clear()
            failure = None
            try:
                await write(uri)
            except ModelUriError as error:
                failure = error
            if uri != publication.output_uri:
                pauses = iter(self._pauses)
            elif failure is None:
                publication.output_written()
                break
            elif failure.is_transient and (pause := next(pauses, None)) is not None:
                self._warn(f"{failure}; retrying")
                await self._wait_for_edit(pause)
            else:
                publication.output_failed(str(failure))
                break
        publication.output_warning = ""

    def _warn(self, text: str) -> None:
        if text != self._publication.output_warning:
            self._log("output_not_writable", reason=text)
        self._publication.output_warning = text

    async def _wait_for_edit(self, seconds: float | None) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._publication.output_edited.wait()
