"""The roles of a job's client, which is the same object in each of them."""

from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from umbel.client.evaluation_client import EvaluationClient, defines
from umbel.client.roles import (
    TO_EVALUATE,
    JobCode,
    ModelMaker,
    ModelRequest,
    Script,
    SiloCode,
    SiloSetup,
    refuse_output,
)
from umbel.frameworks.common.adapter import Adapter
from umbel.sdk.api import Client, Unsuitable
from umbel.sdk.context import Context
from umbel.tensors.checkpoint_names import ConvertedCheckpoint


class ClientCode(JobCode):
    """The code of a job with spec.app.client."""

    def __init__(self, client: Client) -> None:
        self._client = client

    @property
    def client(self) -> Client:
        return self._client

    def make_model_maker(self, request: ModelRequest) -> ModelMaker:
        return ClientModelMaker(self._client)

    def join_silo(self, setup: SiloSetup) -> SiloCode:
        return SiloCode(self._client)

    def apply[T](self, *, to_client: Callable[[Client], T], to_script: Callable[[Script], T]) -> T:
        return to_client(self._client)


class ClientModelMaker(ModelMaker):
    """Makes the initial model by the client's `initial`. Only an adapter can check a strategy in advance."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def initial(self, ctx: Context) -> Mapping[str, Any]:
        return self._client.initial(ctx)

    def check_evaluation(self, job: Mapping[str, Any] | None) -> None:
        if not isinstance(self._client, EvaluationClient):
            return
        if job is None:
            raise Unsuitable(f"has no `fit`; implement it, {TO_EVALUATE}", field="spec.app.client")
        if not (job["has_initial_file"] or defines(self._client.app, "initial")):
            refuse_output(job)
        elif not defines(self._client.app, "num_examples"):
            raise Unsuitable(
                "has no `num_examples`, which a job with a model needs; implement it", field="spec.app.client"
            )

    def check_training(self, job: Context, zeros: Collection[str] | None, *, made: bool) -> None:
        if isinstance(self._client, Adapter):
            self._client.check_job(job)
            if made:
                self._client.check_model(job, zeros)

    def convert(self, files: Sequence[Path]) -> ConvertedCheckpoint | None:
        return self._client.converted(files) if isinstance(self._client, Adapter) else None
