"""The final model goes to an object store that requires authentication, with the credentials in the job's Secret."""

import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from .object_store import BUCKET, SECRET, Store, serving
from .two_clusters import Federation, Job, only, well_behaved

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def store(federation: Federation, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    with serving(federation, tmp_path_factory.mktemp("store")) as started:
        yield started


def test_the_model_lands_in_the_object_store(federation: Federation, troubled: str, store: Store) -> None:
    with store.secret_of_a_job(store.secret), job(federation, "stored", troubled) as stored:
        stored.until_complete()
        told = stored.condition("OutputWritten")
        assert (told["status"], told["reason"]) == ("True", "Written")
        model = stored.status["model"]
        assert model["uri"] == f"s3://{BUCKET}/stored.safetensors"
        assert model["digest"] == f"sha256:{hashlib.sha256(store.fetch('stored.safetensors')).hexdigest()}"


def test_a_store_that_refuses_fails_the_job_before_round_1(federation: Federation, troubled: str, store: Store) -> None:
    with store.secret_of_a_job("not-the-key"), job(federation, "unstored", troubled) as unstored:
        assert unstored.until_ended() == "Failed"
        told = unstored.condition("Failed")
        assert told["reason"] == "ServerMisconfigured"
        assert "spec.model.output.uri" in told["message"]
        assert "not-the-key" not in json.dumps(unstored.get())
        assert not unstored.status.get("history")


@contextmanager
def job(federation: Federation, name: str, image: str) -> Iterator[Job]:
    model = {"output": {"uri": f"s3://{BUCKET}/{name}.safetensors"}, "credentialsSecret": SECRET}
    with federation.job(name, app=well_behaved(image), model=model, rounds={"total": 2}, **only("silo-1")) as started:
        yield started
