"""Runs one rank of a client whose first rank leads the others by itself."""

import logging

from umbel.client.checked_client import AppError, SiloInfo
from umbel.client.ranks.place import Place
from umbel.core.task_batch import JoinedJob
from umbel.frameworks.torch.parallel.led_client import LedClient
from umbel.sdk.api import ReturnError, Unsupported
from umbel.sdk.context import Context

log = logging.getLogger("umbel.client")


class LedRank:
    """One rank of a `LedClient`. Unlike a `CheckedClient`, it has no memory for the model."""

    def __init__(self, app: LedClient, info: SiloInfo, job: JoinedJob, place: Place, rendezvous: str) -> None:
        self._app = app
        self._context = Context(
            silo=info.silo,
            dataset=info.dataset,
            config=job.config,
            seed=job.seed,
            state_dir=info.state,
            rank=place.rank,
            world_size=place.size,
            local_rank=place.local,
            rendezvous=rendezvous,
        )

    def follow(self) -> None:
        """Takes part in the current request of rank 0. Raises AppError."""
        try:
            self._app.follow(self._context)
        except (Unsupported, ReturnError) as error:
            raise AppError(f"rank {self._context.rank}: {error}") from error
        except BaseException as error:
            log.exception("the client's code raised an exception on rank %d", self._context.rank)
            raise AppError(f"rank {self._context.rank} raised {type(error).__name__}") from error

    def release(self) -> bool:
        """Ends the request at the other ranks. Returns False if they cannot be told, and need new processes."""
        if self._app.out_of_step:
            return False
        try:
            self._app.release(self._context)
        except RuntimeError, OSError:
            log.exception("the other ranks cannot be reached")
            return False
        return True
