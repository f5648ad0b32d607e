"""Plays a case on the real coordinator, participants, codecs, checkpoints and state files, in one thread.

Only the transport is left out: silos answer their tasks in the order in which they got them. The case's event happens
in the second round. ``rounds`` then says who answered when, for the reference, and ``attempts`` on which evaluations
and trainings a silo has worked. Noise follows the seed, as in a simulation.
"""

import itertools
import os
from collections import Counter, deque
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import numpy as np
from reference import problem, study
from reference.cases import Case
from reference.numpy_federation import Answer, Round
from reference.quadratic import Quadratic

from umbel.algorithms import with_forces
from umbel.algorithms.algorithm import Algorithm
from umbel.client import initial
from umbel.client.channel.memory import Buffers
from umbel.client.channel.requests import DeclinedReply
from umbel.client.checked_client import CheckedClient, SiloInfo
from umbel.client.loader import load_app
from umbel.client.protocol import messages, reuse
from umbel.client.protocol.transfer import Transfer
from umbel.client.roles import SiloCode
from umbel.client.storage.client_files import ClientFiles
from umbel.common.contracts.continued_job import JOB_VARIABLE, STATE_VARIABLE
from umbel.core.coordinator import Coordinator
from umbel.core.global_model import Arrival
from umbel.core.host import complete
from umbel.core.questions.in_process import run_in_process
from umbel.core.spooled_model import SpooledModel
from umbel.job import parse, resolve
from umbel.manifest import preparation
from umbel.privacy.noise import Noise
from umbel.privacy.terms import noise_of
from umbel.programs.loading import load_program
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.sdk.context import Dataset
from umbel.sdk.questions import QuestionContext
from umbel.secure_aggregation.server_side import aggregation_of
from umbel.server import messages as says
from umbel.server.programs.preparation import keep_result, result_of_model
from umbel.server.released_rounds import ReleasedRounds
from umbel.server.spool.folder import SpoolFolder
from umbel.server.spool.receiving import IncomingFile
from umbel.server.storage import earlier_job
from umbel.server.storage.best_model import BestModel
from umbel.server.storage.checkpoint_store import CheckpointStore
from umbel.tensors import codecs, model_difference
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

CUT = 2  # the steps of a straggler
PREPARED: dict[str, str] = {}  # results by all that the program and its silos are told; the tables never change


class Crash(BaseException):
    """The server's process is gone."""


class SiloProcess:
    def __init__(self, code: SiloCode, info: SiloInfo, welcome: pb.Welcome, noise: Noise | None) -> None:
        info.state.mkdir(exist_ok=True)
        job = replace(messages.job(welcome), noise=noise)
        query = job.query
        self.buffers = Buffers(
            query.broadcast.empty(),
            job.model.empty(),
            query.reply.empty()[: job.reply_bytes] if job.reply_bytes else None,
        )
        self.app, self.files = code.client, ClientFiles(info.state, job.uid)
        self.client = CheckedClient(code, info, job, self.buffers, self.files)
        self.transfer = Transfer(job, query.up, self.buffers)
        self.last_task: pb.Task | None = None  # with ``last_outcome``: what the wire process keeps for a new attempt
        self.last_outcome = None

    def can_reuse_for(self, task: pb.Task) -> bool:
        return self.last_task is not None and reuse.can_reuse(reuse.EarlierWork(self.last_task), task)


class Deployment:
    """``total``: rounds, if not the case's own number."""

    event_round = 2

    def __init__(self, case: Case, folder: Path, total: int = 0) -> None:
        manifest = case.manifest()
        manifest["spec"]["rounds"]["total"] = total or case.total
        self.case, self.folder, self.job = case, folder, with_forces(resolve(parse(manifest))).over()
        self.uid, self.earlier = "earlier" if total else "uid", None
        self.noise = Noise(terms, self.job.spec.seed) if (terms := noise_of(self.job)) else None
        self.rounds: list[Round] = []
        self.broadcasts: dict[int, np.ndarray] = {}
        self.attempts: set[tuple[bool, int, int, int]] = set()
        self.trainings: Counter[tuple[str, int]] = Counter()  # the calls of the user's code, by silo and round
        self.happened = case.event == "nothing"
        self.now, self.epoch, self.end, self.sessions = 0.0, 0, None, itertools.count(1)
        reading = case.silos if case.data or case.prepare or case.script else ""
        self.paths = {it: study.write(it, folder / "data" / it, case.prepare == "analysis") for it in reading}
        self.datasets = {name: Dataset(name, self.paths.get(name)) for name in case.silos}
        if case.continued:
            self.earlier = type(self)(replace(case, event="nothing", continued=False), folder / "earlier", 1)
            self.earlier.run()
        if case.prepare:
            self.prepare()
        spec = self.job.spec
        made = initial.make(self.new_app(), 0, spec.settings().common, spec.model.local_parameters)
        shared = {name: array for name, array in sorted(made.arrays.items()) if name != "head"}
        self.layout = Layout.of(shared, made.buffers)
        self.layout.pack(shared, model := self.layout.empty())
        store = CheckpointStore(folder / "server/checkpoints", self.uid)
        if case.continued:
            self.continue_into(store)
        else:
            store.save(0, model, self.layout, {}, {})
        self.silos: dict[str, SiloProcess] = {}
        self.start_server()

    def new_app(self):
        return Quadratic()

    def new_silo_code(self, info: SiloInfo) -> SiloCode:
        return SiloCode(self.new_app())

    def prepare(self) -> None:
        with self.environment_of("server"):
            result = self.ask() if preparation.asks(self.job.spec) else result_of_model(self.job)
        (self.folder / "server").mkdir()
        self.job = preparation.with_result(self.job, keep_result(self.folder / "server", result))

    def ask(self) -> str:
        spec = preparation.program_job(self.job).spec
        table = {"allowExactResults": True}
        same = (spec.seed, spec.analysis_json(), table, spec.privacy.min_examples, spec.privacy.min_cohort)
        silos = [
            QuestionContext(it.name, self.datasets[it.name], spec.settings().of(it.name), *same) for it in spec.silos
        ]
        if (asked := repr((spec.app, same, [it.config for it in silos]))) not in PREPARED:
            program, questions = load_program(spec.app.program, [], spec.seed), load_app(spec.app.client, [])
            PREPARED[asked] = run_in_process(program, questions, silos, config=spec.app.config).text
        return PREPARED[asked]

    def continue_into(self, store: CheckpointStore) -> None:
        self.rounds, self.broadcasts = self.earlier.rounds, self.earlier.broadcasts
        with self.environment_of("server"):
            earlier_job.take_over(self.job, self.layout, *earlier_job.last_checkpoint(self.job), store)

    def environment_of(self, process: str):
        """Sets the variables that the operator or the agent would."""
        told = self.earlier and {STATE_VARIABLE: str(self.earlier.folder / process), JOB_VARIABLE: self.earlier.uid}
        return patch.dict(os.environ, told or {})

    def run(self) -> None:
        while self.end is None:
            try:
                self.proceed()
            except Crash:
                self.model.discard()  # the kernel would close the spool's files
                self.start_server()
        for name, silo in self.silos.items():
            silo.buffers.broadcast[:] = self.model.broadcast
            task = messages.ending(
                pb.Finished(model_version=len(self.rounds), committed=says.committed(self.core, name))
            )
            silo.client.finish(task, silo.files.state_for(task))

    def proceed(self) -> None:
        phase = self.core.engine.view(self.now).phase
        due = [name for name, (it, _) in self.tasks.items() if phase == ("Evaluating" if it.evaluation else "Training")]
        if self.steps:
            complete(self.steps.popleft())
        elif due:
            action, task = self.tasks.pop(due[0])
            (self.evaluate if action.evaluation else self.train)(action, task)
        else:
            self.now = self.wake_at()
            self.core.handle(ev.Tick())

    def wake_at(self) -> float:
        return self.core.engine.wake_at

    def happens(self, event: str, round_: int) -> bool:
        due = not self.happened and self.case.event == event and round_ == self.event_round
        self.happened |= due
        return due

    def may_crash(self, phase: str, round_: int) -> None:
        if self.happens(f"server restart {phase}", round_):
            raise Crash

    def start_server(self) -> None:
        self.epoch += 1
        self.store = CheckpointStore(self.folder / "server/checkpoints", self.uid, self.epoch)
        loaded, seeded = self.store.load(mapped=self.case.spool), self.case.noise == "Member"
        start = (loaded.layout, loaded.model.copy(), loaded.strategy_state)
        if self.case.spool:
            self.spool = SpoolFolder(self.folder / "server/spool")
            self.model = SpooledModel(self.job, *start, self.spool.mapped, simulated=seeded)
        else:
            self.model = aggregation_of(self.job).model(*start, simulated=seeded)
        self.broadcasts[loaded.info.round] = self.model.broadcast.copy()
        self.board = ReleasedRounds.from_json(loaded.state.get("board", {}))
        self.steps, self.tasks, self.accepted = deque(), {}, []
        self.core = Coordinator(
            self.job, self.model, self, self, epoch=self.epoch, members=self.membership(), saved=loaded.state
        )
        self.started()
        for name in self.case.silos:
            self.connect(name, restart=name not in self.silos)
        self.core.handle(ev.MembersChanged(frozenset(self.case.silos)))

    def membership(self):
        """Returns a pool's; silos are listed later."""

    def participations_left(self, name: str) -> int:
        return 0

    def started(self) -> None:
        """There is a new coordinator."""

    # ---- the silos

    def connect(self, name: str, *, restart: bool = False) -> None:
        if restart:
            strategy, layouts = self.model.strategy, (self.layout, self.model.query.up)
            config = self.job.spec.settings().of(name)
            welcome = says.welcome(1, self.job, self.uid, 1, config, layouts, strategy.scalars).welcome
            if isinstance(strategy, Algorithm):
                welcome.algorithm.CopyFrom(says.algorithm(self.job.spec.strategy.name, strategy))
            with self.environment_of(name):
                noise = self.noise if self.case.noise == "Example" else None
                info = SiloInfo(name, self.datasets[name], self.folder / name, self.job.spec.app.client)
                self.silos[name] = SiloProcess(self.new_silo_code(info), info, welcome, noise)
        self.core.receipts.claim(name, self.silos[name].files.receipt)
        self.core.declare_weight(name, problem.SITE_WEIGHTS.get(name, 0) * self.case.site_weights)
        self.core.handle(
            ev.Joined(name, next(self.sessions), self.examples(name), False, self.participations_left(name))
        )

    def examples(self, name: str) -> int:
        return (problem.HELD_OUT if name in self.case.test_silos else problem.EXAMPLES)[name]

    def perform(self, action: do.SendTask, task: pb.Task, cut: int | None = None):
        silo, query = self.silos[action.silo], self.model.query
        self.attempts.add((action.evaluation, task.epoch, task.round, task.attempt))
        if silo.can_reuse_for(task):
            result, answer = silo.last_outcome
            return result, replace(answer, reports=True)
        self.trainings[action.silo, task.round] += not (action.evaluation or action.ending)
        silo.buffers.broadcast[:] = self.broadcasts[task.model_version]
        if task.model_codec not in ("", codecs.INT4):
            codecs.as_sent(task.model_codec, query.broadcast, silo.buffers.broadcast)
        received = problem.vector(self.layout.views(query.model_in(silo.buffers.broadcast)))
        result = self.work(silo, messages.task_request(task, buffer_values=True), cut)
        silo.last_task = None if getattr(silo.app, "faulty", False) or isinstance(result, DeclinedReply) else task
        silo.last_outcome = result, Answer(action.silo, task.model_version, cut, received)
        return silo.last_outcome

    def work(self, silo: SiloProcess, assignment, cut: int | None):
        silo.app.steps_done = 0
        return silo.client.perform(assignment, silo.files.state_for(assignment), lambda: silo.app.steps_done == cut)

    def train(self, action: do.SendTask, task: pb.Task) -> None:
        name, round_ = action.silo, len(self.rounds) + 1
        last = len(self.accepted) == self.case.updates - 1  # the other updates of the round are in the sum
        straggles = self.happens("straggler", round_)
        self.silos[name].app.faulty = self.happens("refused update", round_)
        result, answer = self.perform(action, task, CUT if straggles and not self.case.gradients else None)
        if straggles and self.case.gradients:
            return  # a gradient has no part to send in time
        if last and self.happens("abandoned attempt", round_):
            self.core.handle(ev.Suspended())
            self.core.handle(ev.Resumed())
        if last:
            self.may_crash("in training", round_)
        if self.happens("client restart", round_):
            return self.connect(name, restart=True)
        self.upload(task, result, answer)
        if self.happens("lost acknowledgement", round_):
            self.connect(name)
            self.upload(task, result, answer)
        # Under masks a restart loses the silo's shares, so it must not happen to all silos in every attempt.
        if (
            self.case.event == "client restart"
            and round_ == 2
            and (not self.case.masks or task.attempt == 1 == len(self.accepted))
        ):
            self.connect(name, restart=True)

    def upload(self, task: pb.Task, result, answer: Answer) -> None:
        transfer, query = self.silos[answer.silo].transfer, self.model.query
        data = b"".join(map(bytes, transfer.frames(gradients=result.gradients, buffer_values=True)))
        reply = query.reply.empty()
        reply[-len(data) :] = np.frombuffer(data, np.uint8)
        if transfer.codec:
            codecs.decode(transfer.codec, query.reply, reply)
        answer.arrived = problem.vector(query.up.views(query.update_in(reply)))
        spooled = self.spooled(data, transfer.codec) if self.case.spool else None
        examined = self.model.examine_arrived(spooled or reply)
        if examined.fault:
            if spooled:
                spooled.erase()
            return self.core.handle(ev.UpdateSpoiled(answer.silo, task.round, task.attempt, examined.fault))
        facts = (result.steps_done, result.steps_planned, result.gradients, examined.norm, result.scalars)
        event = ev.UpdateArrived(answer.silo, task.epoch, task.round, task.attempt, *facts)
        arrival = Arrival(event, reply[:0] if spooled else reply, spooled=spooled)
        if self.core.take_update(arrival, result.receipt) is None:
            self.accepted.append(answer)
        else:
            arrival.erase()
        self.core.flush()

    def spooled(self, data: bytes, codec: str):
        incoming = IncomingFile((0, 0, 0), len(data), self.spool, self.now)
        incoming.add(data, self.now)
        if codec:
            incoming.decode(codec, self.model.query.reply)
        return incoming.file

    def evaluate(self, action: do.SendTask, task: pb.Task) -> None:
        result, answer = self.perform(action, task)
        if self.report(action.silo, task, result) and task.round:
            self.rounds[-1].evaluations.append(answer)
        self.may_crash("in the evaluation", task.round)

    def report(self, name: str, task: pb.Task, result) -> bool:
        token = (name, task.epoch, task.round, task.attempt)
        assert self.core.take_evaluation(ev.EvaluationArrived(*token, result.num_examples, result.metrics)) is None
        return True

    # ---- the coordinator's host and storage

    def clock(self) -> float:
        return self.now

    date = clock

    def act(self, action: do.Action) -> None:
        match action:
            case do.SendTask():
                codec = "" if action.exact else codecs.named(self.job.spec.compression.model)
                task = says.task(action, self.job, self.epoch, self.model.strategy, "", codec).task
                task.rounds = action.round - 1 if action.ending else self.core.engine.total
                task.committed.CopyFrom(says.committed(self.core, action.silo))
                self.tasks[action.silo] = action, task
            case do.SendCancel():
                self.tasks.pop(action.silo, None)
            case do.OpenRound():
                self.accepted = []
            case do.OpenEvaluation() if action.round:
                self.rounds[-1].evaluations = []

    def queue(self, step) -> None:
        self.steps.append(step)

    def submit(self, work) -> None:
        work()

    async def compute(self, work):
        return work()

    def finish(self, end: do.Finish) -> None:
        self.end = end

    async def checkpoint(self, round_: int, state) -> bool:
        self.may_crash("before the checkpoint", round_)
        if self.happens("full disk", round_):
            return False
        self.store.save(round_, self.model.model, self.layout, self.model.arrays(), self.with_board(state))
        self.rounds.append(Round(self.accepted, weights=problem.vector(self.layout.views(self.model.model))))
        if self.model.difference is not None:
            list(model_difference.apply(self.layout, made := self.broadcasts[round_ - 1].copy(), self.model.difference))
            assert made.tobytes() == self.model.model.tobytes()
        self.broadcasts[round_] = self.model.broadcast.copy()
        self.may_crash("after the checkpoint", round_)
        return True

    async def restore(self) -> None:
        loaded = self.store.load(mapped=self.case.spool)
        self.model.restore(loaded.model, loaded.strategy_state)

    async def save(self, state) -> None:
        self.store.update_state(self.with_board(state))

    def with_board(self, state):
        return {**state, "board": self.board.to_json()}

    async def keep_best(self, record, value) -> None:
        newest = self.store.load().info
        path = BestModel(self.folder / "server/best").keep(record.round, newest.path)
        record.best = {"round": record.round, "digest": f"sha256:{newest.digest}", "path": str(path), **value}

    async def publish(self, record, state) -> None:
        self.may_crash("before the release", record.round)
        self.board = self.board.after(record)
        await self.save(state)

    async def publish_results(self, results, state) -> None:
        await self.save(state)
