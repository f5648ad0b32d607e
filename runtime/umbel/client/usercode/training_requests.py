"""Answers the requests of a training job, in the user's process."""

from dataclasses import replace
from pathlib import Path

import numpy as np

from umbel.client import fused_loops
from umbel.client.channel import memory, requests
from umbel.client.channel.control import Control
from umbel.client.channel.memory import Shared
from umbel.client.channel.requests import ClientSetup, Message, TaskRequest
from umbel.client.checked_client import AppError, CheckedClient, SiloInfo
from umbel.client.client_code import ClientCode
from umbel.client.environment.user_process import UserProcess, prepared
from umbel.client.loader import is_script, load_code
from umbel.client.ranks.place import Place
from umbel.client.ranks.points import Points
from umbel.client.roles import JobCode, ModelRequest, SharedModel, SiloSetup
from umbel.client.storage.client_files import ClientFiles
from umbel.client.usercode.led_rank import LedRank
from umbel.client.usercode.tensor_check import check_tensors
from umbel.common.contracts.failure_report import POLICY
from umbel.common.processes.child import ChildMessage
from umbel.core.example_dp import make_dp_sgd_settings
from umbel.core.silo_state import RESIDUAL, State, from_bytes, to_bytes, with_part
from umbel.core.task_batch import JoinedJob
from umbel.frameworks.torch.parallel.led_client import LedClient
from umbel.sdk.api import Client, Unsuitable
from umbel.sdk.context import Dataset


class TrainingRequests:
    """The requests that a silo's process gets in a training job. Each public method answers one of them.

    Only the first rank of a client keeps state. The others receive it with each request.
    """

    def __init__(self, setup: ClientSetup, process: UserProcess, shared: Shared, app: Client | None) -> None:
        self._process = process
        self._setup = setup
        data = Path(setup.data) if setup.data else None
        self._info = SiloInfo(setup.silo, Dataset(setup.dataset, data, setup.table), Path(setup.state), setup.client)
        self._place = Place(*setup.place)
        self._shared = shared
        self._control = Control(shared.control)
        self._code: JobCode | None = None if app is None else ClientCode(app)
        self._gpu_ranks = 1 if self._place.node else self._place.size  # Slurm may hide the other ranks' GPUs
        self._client: CheckedClient | None = None
        self._led: LedRank | None = None

    def begin(self, _: ChildMessage) -> bool:
        """Imports the user's client. Returns whether its first rank leads the others by itself."""
        if self._code is None:
            with prepared(replace(self._process, state=None if is_script(self._setup.client) else self._info.state)):
                self._code = load_code(self._setup.client, self._setup.paths)
        if not isinstance(self._code.client, LedClient):
            return False
        try:
            replace(self._process, gpu_ranks=self._gpu_ranks).check_gpus()
        except Unsuitable as error:
            raise AppError(str(error)) from None
        return True

    def join(self, request: ChildMessage) -> int:
        """Returns the receipt of the silo's last update."""
        assert self._code is not None, "set by begin"
        job = JoinedJob.from_message(request.fields["job"])
        if ":" in job.algorithm and job.algorithm != self._setup.algorithm:
            remedy = "allow it in the site file's policy, or start the client with --algorithm"
            raise AppError(f"the job wants to run {job.algorithm} in this silo; {remedy}", POLICY)
        if self._setup.stored_model:
            check_tensors(self._code.make_model_maker(ModelRequest()), job, Path(self._setup.stored_model))
        if isinstance(app := self._code.client, LedClient) and self._place.size > 1:
            self._led = LedRank(app, self._info, job, self._place, self._setup.rendezvous)
            if self._place.rank:
                return 0
        files = None if self._place.rank else ClientFiles(self._info.state, job.uid)
        buffers = self._shared.buffers(job)
        working = self._shared.working
        # A further rank of a script makes no update, and gets the model with every task.
        if self._code.client is None and self._place.rank and not job.whole_replies:
            buffers = buffers._replace(working=buffers.broadcast)
            working = self._shared.model
        setup = SiloSetup(
            silo=self._info.silo,
            state=self._info.state,
            rank=self._place.rank,
            gpu_ranks=self._gpu_ranks,
            shared=SharedModel(working, job.model),
            dp_sgd=make_dp_sgd_settings(job.noise, job.ranges) if job.noise else None,
            checks_script=job.checks_script,
            is_ending=self._control.is_ending,
        )
        self._client = CheckedClient(
            self._code.join_silo(setup),
            self._info,
            job,
            buffers=buffers,
            files=files,
            place=self._place,
            rendezvous=self._setup.rendezvous,
        )
        return files.receipt if files else 0

    def count(self, _: ChildMessage) -> int:
        if self._led is not None and self._place.rank:
            self._led.follow()
            return 0
        examples = self._joined.count(allow_zero=self._setup.is_device)
        if self._led is not None and not self._led.release():
            raise AppError("a rank was lost while the examples were counted; see the log")
        return examples

    def perform(self, request: ChildMessage) -> Message:
        if self._led is None:
            return self._perform(request)
        if self._place.rank:
            self._led.follow()
            return {}
        return self._perform(request) | {"out_of_step": not self._led.release()}

    def _perform(self, request: ChildMessage) -> Message:
        call = request.fields["call"]
        stopped = Points(self._control).stop_here if self._place.size > 1 else lambda: self._control.stopped(call)
        task = TaskRequest(**request.fields["assignment"])
        state = self._state(request)
        later = request.fields.get("stores_later", False)
        result = self._joined.perform(task, state, stopped, lambda: self._control.dropped(call), stores_later=later)
        if task.train and not self._place.rank:
            fused_loops.start_for_encoding(self._joined.job)
        return requests.to_message(result)

    def store(self, _: ChildMessage) -> Message:
        return requests.to_message(self._joined.store())

    def finish(self, request: ChildMessage) -> str:
        if self._led is not None and self._place.rank:
            return ""
        return str(self._joined.finish(TaskRequest(**request.fields["assignment"]), self._state(request)))

    def private(self, request: ChildMessage) -> int:
        """Puts the state for a task into shared memory, for the other ranks. Returns its size."""
        state = self._state(request)
        if not self._joined.job.whole_replies:  # only the first rank encodes
            state = with_part(state, RESIDUAL, {})
        return put_state(self._shared.private, state)

    def _state(self, request: ChildMessage) -> State:
        if self._joined.files is None:
            return take_state(self._shared.private, request.fields["private"])
        return self._joined.files.state_for(TaskRequest(**request.fields["assignment"]))

    @property
    def _joined(self) -> CheckedClient:
        assert self._client is not None, "set by join"
        return self._client


def put_state(descriptor: int, state: State) -> int:
    """Passes a silo's state from the first rank of a client to the others, which store none themselves.

    Writes the state to shared memory. Returns its size in bytes.
    """
    data = to_bytes(state) if state else b""
    memory.grow(descriptor, len(data))
    memory.view(descriptor, len(data))[:] = np.frombuffer(data, np.uint8)
    return len(data)


def take_state(descriptor: int, size: int) -> State:
    return from_bytes(memory.view(descriptor, size).tobytes()) if size else {}
