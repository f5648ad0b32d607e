"""The output's destination is checked before round 1 and after an edit, and its upload is retried."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem

from umbel.job import FederatedJob
from umbel.server.model_output import RETRY_PAUSES, ModelOutput, model_target, refuse_unwritable
from umbel.server.storage import model_uri
from umbel.server.storage.model_uri import ModelUriError
from umbel.server.telemetry.logs import Log
from umbel.status.server import encode_status

from .things import Stage, job, view

WARNING = "OutputNotWritable"


class FlakyStore(MemoryFileSystem):
    """A store that raises the next of its ``errors`` at each upload."""

    protocol = "flaky"
    errors: Iterator[Exception] = iter(())

    def put_file(self, *arguments: Any, **options: Any) -> None:
        if error := next(FlakyStore.errors, None):
            raise error


def job_with(uri: str) -> FederatedJob:
    plain = job()
    model = plain.spec.model
    model = model.model_copy(update={"output": model.output.model_copy(update={"uri": uri})})
    return plain.model_copy(update={"spec": plain.spec.model_copy(update={"model": model})})


class Upload:
    def __init__(self, folder: Path, uri: str, pauses: tuple[float, ...] = (0, 0)) -> None:
        self.model = folder / "final"
        self.model.write_bytes(b"weights")
        stage = Stage(folder, output={"uri": uri})
        self.publication = stage.publication
        self.output = ModelOutput(job(), stage.publication, Log(stage.log), pauses)

    async def run(self) -> dict[str, Any]:
        await self.output.upload(lambda uri: asyncio.to_thread(model_uri.export, self.model, model_target(uri)))
        return encode_status(self.publication.status(view("Complete")))

    def warnings(self, phase: str) -> dict[str, str]:
        return dict(encode_status(self.publication.status(view(phase))).get("warnings", {}))


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - the publication has no event for this
            await asyncio.sleep(0)


@pytest.fixture(autouse=True)
def flaky_store() -> None:
    fsspec.register_implementation("flaky", FlakyStore, clobber=True)


@pytest.mark.parametrize(
    ("errors", "written"),
    [([OSError("503")] * 2, True), ([OSError("503")] * 3, False), ([PermissionError("denied")], False)],
)
async def test_only_transient_errors_are_retried(tmp_path: Path, errors: list[Exception], written: bool) -> None:
    FlakyStore.errors = iter(errors)
    status = await Upload(tmp_path, "flaky://models/model").run()
    assert (status["phase"], status["output"]["written"], "warnings" in status) == ("Complete", written, False)


def test_the_retries_outlast_an_outage_of_five_minutes() -> None:
    assert sum(RETRY_PAUSES) >= 300


async def test_an_edit_redirects_an_upload_that_is_being_retried(tmp_path: Path) -> None:
    FlakyStore.errors = iter([OSError("503")])
    upload = Upload(tmp_path, "flaky://models/model", pauses=(3600,))
    running = asyncio.create_task(upload.run())
    await until(lambda: WARNING in upload.warnings("Complete"))
    upload.publication.edit_output(f"{tmp_path}/study/", view("Complete"))
    assert (await running)["output"]["written"]
    assert (tmp_path / "study" / "model.safetensors").read_bytes() == b"weights"
    upload.publication.edit_output("too-late", view("Complete"))
    assert upload.publication.output_uri == f"{tmp_path}/study/"


async def test_a_wrong_edit_is_a_warning_until_it_is_corrected(tmp_path: Path) -> None:
    upload = Upload(tmp_path, "")
    async with upload.output.watched():
        upload.publication.edit_output("nonsense://models/model", view("Training"))
        await until(lambda: WARNING in upload.warnings("Training"))
        upload.publication.edit_output(f"{tmp_path}/model", view("Training"))
        await until(lambda: WARNING not in upload.warnings("Training"))


@pytest.mark.parametrize("uri", ["nonsense://models/model", "{}", "{}/file/model"])
async def test_an_unwritable_output_stops_only_a_job_without_progress(tmp_path: Path, uri: str) -> None:
    (tmp_path / "file").touch()
    unwritable = job_with(uri.format(tmp_path))
    with pytest.raises(ModelUriError, match=r"^spec\.model\.output\.uri: "):
        await refuse_unwritable(unwritable, tmp_path)
    (tmp_path / "checkpoints" / "checkpoint-000003").mkdir(parents=True)
    await refuse_unwritable(unwritable, tmp_path)


async def test_the_check_accepts_a_new_folder_and_does_not_create_it(tmp_path: Path) -> None:
    await refuse_unwritable(job_with(f"{tmp_path}/new/study/"), tmp_path)
    assert not (tmp_path / "new").exists()
