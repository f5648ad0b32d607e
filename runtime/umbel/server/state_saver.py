"""The coordinator's `Storage` in a server: checkpoints on disk, the served model, and the publication of rounds."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from umbel.common.contracts.final_results import write_results
from umbel.core.global_model import GlobalModel
from umbel.core.host import SavedState
from umbel.core.round_record import RoundRecord
from umbel.core.spooled_model import SpooledModel
from umbel.server.served_model import ServedModel
from umbel.server.storage.best_model import BestModel
from umbel.server.storage.checkpoint_store import FULL, CheckpointError, CheckpointStore
from umbel.server.telemetry.publication import Publication
from umbel.server.telemetry.traffic import Traffic
from umbel.server.worker_thread import WorkerThread

SAVE_PAUSES = (0.0, 0.5, 2.0)  # seconds before each try to write the state file


@dataclass
class StateSaver:
    """The server's `Storage`.

    Attributes:
        bytes_held: Returns how much memory the uploads use.
    """

    store: CheckpointStore
    model: GlobalModel
    served: ServedModel
    best: BestModel
    publication: Publication
    traffic: Traffic
    bytes_held: Callable[[], int]
    worker: WorkerThread
    _ended: deque[Traffic] = field(default_factory=deque)  # that of each round that waits for `publish`

    async def write_checkpoint(self, round: int, state: SavedState) -> None:
        """Saves the model and the state in the worker thread.

        Raises:
            CheckpointError: The write failed. Earlier checkpoints are unchanged.
        """
        model = self.model
        arguments = (round, model.model, model.query.down, model.arrays(), self.publication.state(state))
        self.publication.checkpointed(await self.worker.run(self.store.save, *arguments))

    async def checkpoint(self, round: int, state: SavedState) -> bool:
        # The frames are made while the checkpoint is written. No silo asks for this version before it is committed.
        publishing = asyncio.ensure_future(self.served.publish(round))
        silos = self.publication.silos
        stored = True
        before = silos.attendance
        silos.commit()
        try:
            await self.write_checkpoint(round, state)
        except CheckpointError as error:
            self.publication.checkpoint_failed(error.reason)
            stored = False
            silos.attendance = before
        await publishing
        return stored

    async def restore(self) -> None:
        loaded = await self.worker.run(partial(self.store.load, mapped=isinstance(self.model, SpooledModel)))
        assert loaded is not None, "the initial model is on disk before the first round"
        await self.worker.run(self.model.restore, loaded.model, loaded.strategy_state)
        if self.served.version != loaded.info.round or not self.served.digest:
            await self.served.publish(loaded.info.round)

    async def save(self, state: SavedState) -> None:
        await self._saved(state)

    async def _saved(self, state: SavedState) -> bool:
        """Returns False if all tries have failed, as on a full disk."""
        state = self.publication.state(state)
        for pause in SAVE_PAUSES:
            await asyncio.sleep(pause)
            try:
                await self.worker.run(self.store.update_state, state)
            except CheckpointError as error:
                self.publication.checkpoint_failed(error.reason)
            else:
                return True
        return False

    async def keep_best(self, record: RoundRecord, value: Mapping[str, Any]) -> None:
        """Keeps a copy of a new best model. If the disk has no room for the copy, the earlier model stays the best."""
        try:
            path = await self.worker.run(self.best.keep, record.round, self.publication.model_path)
        except OSError as error:
            self.disk_failed(error)
        else:
            self.publication.note_best(record, path, value)

    def disk_failed(self, error: OSError) -> None:
        """Logs and counts an error of the state directory's disk."""
        self.publication.checkpoint_failed("disk_full" if error.errno in FULL else "io_error")

    def round_ended(self) -> None:
        """Closes the round's traffic counts. Later traffic belongs to the next round."""
        self._ended.append(self.traffic.take())

    async def publish(self, record: RoundRecord, state: SavedState) -> None:
        """Saves the state first. After a crash in between, the server must know which values it has released."""
        traffic = self._ended.popleft()
        self.publication.add(record, traffic)
        if not await self._saved(state):
            self.publication.withdraw(record)
        record.lap("release", time.monotonic())
        self.publication.publish(record, traffic, self.bytes_held())
        if record.best:
            await self.worker.run(self.best.tidy, self.publication.best)

    async def publish_results(self, results: Sequence[Mapping[str, Any]], state: SavedState) -> None:
        """Publishes nothing unless the job's end is saved, since a restarted server would go on evaluating."""
        if not await self._saved(state):
            return
        self.publication.publish_results(results)
        try:
            await self.worker.run(write_results, self.store.directory.parent, results)
        except OSError as error:
            self.disk_failed(error)
