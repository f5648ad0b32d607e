"""The loop in the user's process: answers one request after the other, in the main thread.

No exception of the user's code leaves this process. Its traceback is printed here, and the other process gets one line.
"""

from __future__ import annotations

import contextlib
import json
import socket
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO, cast

from umbel.client.checked_client import AppError, CheckedClient, SiloInfo
from umbel.client.environment import gpus, workdir
from umbel.client.loader import LoadError, load
from umbel.client.ranks.place import Place
from umbel.client.ranks.points import Points
from umbel.client.state import ClientFiles
from umbel.client.usercode import private_parameters, requests
from umbel.client.usercode.control import Control
from umbel.client.usercode.memory import Shared
from umbel.client.usercode.requests import ClientSetup, Message, TaskRequest
from umbel.core.silo_state import State
from umbel.core.task_batch import JoinedJob
from umbel.sdk.api import Client
from umbel.sdk.context import Dataset


def serve(
    connection: socket.socket,
    shared: Shared,
    app: Client | None = None,
    prepare: Callable[[ClientSetup], None] = lambda _: None,
) -> None:
    """Answers requests until the other side closes the connection.

    ``app``: the user's client, if it is imported already. ``prepare`` is called first.
    """
    with contextlib.suppress(BrokenPipeError, ConnectionResetError), connection, connection.makefile("rwb") as stream:
        if first := stream.readline():
            setup = ClientSetup.from_message(json.loads(first))
            prepare(setup)
            RequestHandler(setup, shared, app).serve(cast(BinaryIO, stream))


class RequestHandler:
    """Only the first rank of a client keeps state. The others receive it with each request."""

    def __init__(self, setup: ClientSetup, shared: Shared, app: Client | None) -> None:
        self._setup = setup
        data = Path(setup.data) if setup.data else None
        self._info = SiloInfo(setup.silo, Dataset(setup.dataset, data), Path(setup.state))
        self._place = Place(*setup.place)
        self._shared = shared
        self._control = Control(shared.control)
        self._app = app
        self._client: CheckedClient | None = None

    def serve(self, stream: BinaryIO) -> None:
        for line in stream:
            stream.write(json.dumps(self._answer(json.loads(line))).encode() + b"\n")
            stream.flush()

    def _answer(self, request: Message) -> Message:
        operation: Callable[[Message], Any] = getattr(self, f"_{request['ask']}")
        try:
            return {"answer": operation(request)}
        except AppError as error:
            return {"fault": str(error)}
        except LoadError as error:
            if error.__cause__ is not None and not isinstance(error.__cause__, ModuleNotFoundError):
                traceback.print_exception(error.__cause__)  # the module raised, and its author needs the traceback
            return {"fault": str(error)}
        except OSError as error:
            return {
                "fault": f"{self._info.state}: {error.strerror or error}; make room there, or check its permissions",
                "disk": True,
            }

    def _begin(self, _: Message) -> None:
        """Imports the user's client."""
        if self._app is None:
            workdir.enter(self._setup.workdir)
            self._app = load(self._setup.client, self._setup.paths)
            gpus.check(Path(self._setup.state))

    def _join(self, request: Message) -> int:
        """Returns the receipt of the silo's last update."""
        assert self._app is not None, "set by _begin"
        job = JoinedJob.from_message(request["job"])
        if ":" in job.algorithm and job.algorithm != self._setup.algorithm:
            remedy = "allow it in the site file's policy, or start the client with --algorithm"
            raise AppError(f"the job wants to run {job.algorithm} in this silo; {remedy}")
        files = None if self._place.rank else ClientFiles(self._info.state, job.uid)
        self._client = CheckedClient(
            self._app, self._info, job, self._shared.buffers(job), files, self._place, self._setup.rendezvous
        )
        return files.receipt if files else 0

    def _count(self, _: Message) -> int:
        return self._joined.count()

    def _perform(self, request: Message) -> Message:
        call = request["call"]
        stopped = Points(self._control).stop_here if self._place.size > 1 else lambda: self._control.stopped(call)
        task, state = TaskRequest(**request["assignment"]), self._state(request)
        return requests.to_message(self._joined.perform(task, state, stopped, lambda: self._control.dropped(call)))

    def _finish(self, request: Message) -> str:
        return str(self._joined.finish(TaskRequest(**request["assignment"]), self._state(request)))

    def _private(self, request: Message) -> int:
        """Puts the state for a task into shared memory, for the other ranks. Returns its size."""
        return private_parameters.put(self._shared.private, self._state(request))

    def _state(self, request: Message) -> State:
        if self._joined.files is None:
            return private_parameters.take(self._shared.private, request["private"])
        return self._joined.files.state_for(TaskRequest(**request["assignment"]))

    @property
    def _joined(self) -> CheckedClient:
        assert self._client is not None, "set by _join"
        return self._client
