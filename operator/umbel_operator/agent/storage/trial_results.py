"""Keeps the metrics of the silo's latest full local training for each job name, separately from any job's state."""

from collections.abc import Mapping

from pydantic import BaseModel

from umbel_operator.agent.storage.privacy import PrivacyStore
from umbel_operator.api import names

ALONE_OF = f"{names.PREFIX}/trained-alone"  # a label of the Secrets, with the silo's name


class TrainedAlone(BaseModel, frozen=True):
    """What a silo has trained alone, and the metrics by round.

    ``setup`` and ``examples`` are missing if the command or the image was older than 0.7.

    Attributes:
        client: The module, or the script with its arguments.
        examples: The number of examples in the last evaluation.
    """

    time: str
    namespace: str
    dataset: str
    image: str
    client: str
    metrics: Mapping[int, Mapping[str, float]]
    setup: Mapping[str, str] | None = None
    examples: int = 0


class AloneResult:
    """The result for one job's name: a file in the state directory, or a Secret in the agent's namespace. Its methods
    raise OSError, ApiError or AccessError."""

    def __init__(self, store: PrivacyStore, job: str) -> None:
        self._store = store
        self._document = f"{job}.json"

    async def read(self) -> TrainedAlone | None:
        try:
            return TrainedAlone.model_validate_json(await self._store.read(self._document))
        except ValueError:
            return None

    async def write(self, result: TrainedAlone) -> None:
        while not await self._store.replace(
            self._document, await self._store.read(self._document), result.model_dump_json()
        ):
            pass
