"""The session of one silo in a training job.

The server sends the silo tasks. The silo may decline a task, declare another number of examples, and report that it has
stored the final model.
"""

from umbel.aggregation.single_updates import SingleUpdateStrategy
from umbel.algorithms.algorithm import Algorithm
from umbel.common.contracts.failure_codes import UPDATE_OUT_OF_RANGE
from umbel.common.contracts.failure_report import CODE, DATA, MEMORY, POLICY, Failure
from umbel.common.contracts.protocol_features import (
    ALGORITHMS,
    BUFFER_VALUES,
    COLUMNS,
    COMPARES_CODE,
    COUNTS_PARTICIPATIONS,
    ENCODED_MODELS,
    EVALUATION_JOB,
    HALF_PRECISION,
    INITIAL_VALIDATION,
    KEEPS_FILES,
    LEAVING,
    MODEL_DIFFERENCES,
    PAUSING,
    PAUSING_IF_STALLED,
    ZSTD,
)
from umbel.job import FederatedJob
from umbel.manifest.checks.privacy_conflicts import BOUND
from umbel.manifest.fields.config import Settings
from umbel.rounds import events as ev
from umbel.rounds.attempt import BUDGET_SPENT, LATE_REPORT, NOT_PERFORMED
from umbel.rounds.reasons import FAILED_AFTER_LOOP
from umbel.secure_aggregation.server_side import aggregation_of
from umbel.server import messages
from umbel.server.code_check import served_digests
from umbel.server.engine_driver import EngineDriver
from umbel.server.handlers.member_session import DECLARE_SECONDS, MemberSession
from umbel.server.members import preflights
from umbel.server.members.join_limit import JoinLimit
from umbel.server.members.sessions import Channel, Sessions
from umbel.server.telemetry.silo_table import EVALUATION, TRAINING
from umbel.server.telemetry.traffic import Traffic
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import failures, zstd
from umbel.wire import umbel_pb2 as pb

PAUSES = (PAUSING, PAUSING_IF_STALLED)


class TrainingSession(MemberSession):
    """The server's end of one silo's session in a training job.

    ``layouts`` are the model's layout and an update's. Only the devices of a pool have a ``join_limit``.
    """

    __slots__ = ("_driver", "_features", "_join_limit", "_layouts", "_settings", "_uid")

    def __init__(
        self,
        silo: str,
        *,
        job: FederatedJob,
        uid: str,
        settings: Settings,
        driver: EngineDriver,
        sessions: Sessions,
        traffic: Traffic,
        layouts: tuple[Layout, Layout],
        join_limit: JoinLimit | None = None,
    ) -> None:
        super().__init__(silo, job, driver.engine, sessions, traffic)
        self._uid = uid
        self._settings = settings
        self._driver = driver
        self._layouts = layouts
        self._join_limit = join_limit
        self._features: tuple[str, ...] = ()

    def _note_features(self, hello: pb.Hello) -> None:
        optional = (ENCODED_MODELS, codecs.INT8_TENSORS, COMPARES_CODE, LEAVING, *PAUSES)
        self._features = tuple(feature for feature in optional if feature in hello.features)

    def _check_hello(self, hello: pb.Hello) -> str | None:
        return (
            self._find_missing_feature(hello)
            or self._unapproved(hello)
            or aggregation_of(self._job).refusal(hello.features)
        )

    def _find_missing_feature(self, hello: pb.Hello) -> str | None:
        if self._layouts[0].half_precision and HALF_PRECISION not in hello.features:
            return "HALF_PRECISION"
        compression = self._job.spec.compression
        if "Int4" in (compression.updates, compression.model) and codecs.INT4 not in hello.features:
            return "INT4"
        if isinstance(self._driver.strategy, Algorithm) and ALGORITHMS not in hello.features:
            return "ALGORITHM"
        if self._job.spec.evaluation.initial and self._job.spec.app.script and INITIAL_VALIDATION not in hello.features:
            return "INITIAL_VALIDATION"
        if BOUND.holds(self._job.spec) and COUNTS_PARTICIPATIONS not in hello.features:
            return "PARTICIPATIONS"
        if self._job.spec.app.keep_files and KEEPS_FILES not in hello.features:
            return "KEEP_FILES"
        spec = self._job.spec
        if (spec.results.subgroups or spec.privacy.secure_aggregation) and spec.only_evaluates:
            return None if EVALUATION_JOB in hello.features else "EVALUATION_JOB"
        return None

    def _delay(self) -> float | None:
        if self._join_limit is None or self._join_limit.admit() or self._is_awaited():
            return None
        seconds = self._join_limit.send_away()
        if self._sessions.fleet:
            self._sessions.fleet.note_sent_away(seconds, rests=False)
        return seconds

    def _is_awaited(self) -> bool:
        """Whether the open round waits for this member's update. It has only lost its connection then."""
        engine = self._driver.engine
        view = self._driver.view()
        return engine.check_upload(self._silo, engine.epoch, view.round, view.attempt) is None

    def _welcome(self, version: int) -> pb.ServerMessage:
        epoch = self._driver.engine.epoch
        strategy = self._driver.strategy
        config = self._settings.of(self._silo)
        message = messages.welcome(
            version=version,
            job=self._job,
            uid=self._uid,
            epoch=epoch,
            config=config,
            layouts=self._layouts,
            scalars=strategy.scalars,
            features=self._features,
            silo=self._silo,
        )
        if any(tensor.buffer for tensor in self._layouts[0].tensors):
            message.welcome.weight = (self._job.spec.strategy.weights or {}).get(self._silo, int(strategy.uniform))
            message.welcome.single_updates = isinstance(strategy, SingleUpdateStrategy)
            message.welcome.features.append(BUFFER_VALUES)
        feature = self._driver.coordinator.weights_feature
        if feature:
            message.welcome.features.append(feature)
        if self._driver.coordinator.columns.wanted:
            message.welcome.features.append(COLUMNS)
        if isinstance(strategy, Algorithm):
            message.welcome.algorithm.CopyFrom(messages.algorithm(self._job.spec.strategy.name, strategy))
            message.welcome.max_upload_bytes = self._driver.coordinator.model.query.reply.nbytes
        aggregation_of(self._job).complete_welcome(message.welcome, self._driver.coordinator.model)
        if message.welcome.update_codec in zstd.COMPRESSIBLE:
            message.welcome.features.append(ZSTD)
        if self._job.spec.compression.model == "Int4":
            message.welcome.features.append(MODEL_DIFFERENCES)
        # Under secure aggregation, a silo's work for a sum goes on after its update.
        if LEAVING in self._features and not (self._job.spec.pool or self._job.spec.privacy.secure_aggregation):
            message.welcome.features.append(LEAVING)
        if self._sessions.waker.has_announced and self._driver.engine.allows_pauses:
            message.welcome.features.extend(feature for feature in PAUSES if feature in self._features)
        if COMPARES_CODE in self._features and self._job.spec.pool:
            message.welcome.code.update(self._sessions.main_digests)
        elif COMPARES_CODE in self._features:
            message.welcome.code.update(served_digests(self._job.spec.app.reference, self._sessions.code_paths))
        if self._driver.preflights.due():
            model_codec = self._driver.model.agree(self._features)
            message.welcome.preflight.CopyFrom(self._driver.preflight(self._silo, model_codec))
        return message

    def _open(self) -> Channel:
        channel = self._sessions.open(self._silo, model_codec=self._driver.model.agree(self._features))
        self._driver.preflights.welcomed(self._silo, channel.number)
        if self._job.spec.pool is None:
            self._driver.feed(ev.Loading(self._silo))
        return channel

    def _seconds_to_declare(self) -> float:
        timeout = self._driver.engine.loading_seconds
        return preflights.longest_seconds(timeout) if self._driver.preflights.due() else max(DECLARE_SECONDS, timeout)

    def _gave_up(self, failure: Failure) -> None:
        super()._gave_up(failure)
        if self._sessions.fleet and not self._driver.finished.is_set():
            self._sessions.fleet.faults.note_connection(failed=failure.reason)
        if failure.reason != POLICY:
            self._driver.feed(ev.SiloFailed(self._silo, failure.code, "start"))
        self._driver.preflights.gave_up(self._silo, failure.reason)
        self._sessions.handover.gave_up(self._silo)
        self._driver.feed(ev.ClientFailed(self._silo))

    def _leave(self, channel: Channel) -> None:
        self._driver.feed(ev.Left(self._silo, channel.number))
        self._driver.preflights.left(self._silo, channel.number)

    def _is_valid(self, declare: pb.Declare) -> bool:
        most = self._job.spec.limits.max_examples
        return 1 <= declare.num_examples <= most and declare.weight <= most

    def _join(self, channel: Channel, declare: pb.Declare) -> str | None:
        if not self._is_valid(declare):
            return "BAD_EXAMPLE_COUNT"
        if self._driver.preflights.due():
            self._driver.preflights.passed(self._silo)
            self._sessions.silos.passed_preflight(self._silo)
        if declare.code_differs:
            self._sessions.silos.runs_other_code(self._silo)
        if self._sessions.fleet and not self._driver.finished.is_set():
            self._sessions.fleet.faults.note_connection(code_differs=declare.code_differs)
        self._traffic.joins["accepted"] += 1
        self._driver.coordinator.declare_weight(channel.silo, declare.weight)
        self._driver.join(channel, declare)
        self._driver.preflights.declared(self._silo, channel.number, undebited=declare.undebited)
        return None

    def _handle(self, channel: Channel, message: pb.ClientMessage) -> str | None:
        match message.WhichOneof("kind"):
            case "declare":
                if not self._is_valid(message.declare):
                    return "BAD_EXAMPLE_COUNT"
                self._driver.feed(ev.Declared(channel.silo, channel.number, message.declare.num_examples))
                self._driver.preflights.declared(self._silo, channel.number, undebited=message.declare.undebited)
            case "decline":
                self._declined(message.decline)
            case "stored":
                if message.stored.files_not_kept:
                    self._sessions.silos.lost_files(self._silo)
                if message.stored.data_changed:
                    self._driver.note_data_change(self._silo)
                self._sessions.stored(channel)
            case "leaving":
                self._driver.feed(ev.Leaving(channel.silo, channel.number, message.leaving.requeues))
                channel.send(pb.ServerMessage(leaving=pb.Leaving()))
            case "pause":
                if self._sessions.waker.is_present:
                    self._driver.feed(ev.PauseAsked(channel.silo, channel.number, message.pause.if_stalled))
            case "sum":
                return None if self._driver.take_step(channel.silo, message.sum) else "PROTOCOL_ERROR"
            case _:
                return "PROTOCOL_ERROR"
        return None

    def _failure_of(self, decline: pb.Decline, reason: str) -> Failure | None:
        if decline.reason == pb.DECLINE_OUT_OF_RANGE and self._job.spec.privacy.differential_privacy is None:
            return Failure(CODE, code=UPDATE_OUT_OF_RANGE.name)  # under masks, the silo checks its own update
        return Failure(POLICY) if reason == BUDGET_SPENT else failures.from_message(decline.failure)

    def _declined(self, decline: pb.Decline) -> None:
        reason = pb.DeclineReason.Name(decline.reason) if decline.reason in pb.DeclineReason.values() else "UNSPECIFIED"
        evaluation = decline.phase == pb.EVALUATE
        failure = self._failure_of(decline, reason)
        kind = EVALUATION if evaluation else TRAINING
        if failure is None and decline.reason == pb.DECLINE_ERROR:
            reason = NOT_PERFORMED
        # An update that is out of range has no failure only under differential privacy, where none is counted.
        if self._sessions.fleet and (failure or reason == NOT_PERFORMED):
            self._sessions.fleet.faults.note_failure(kind, failure.reason if failure else reason)
        if failure:
            self._sessions.silos.failed(self._silo, kind, failure)
            reason = failure.reason if failure.reason in (MEMORY, DATA) else reason
        if failure and failure.reason != POLICY and (failure.code or not decline.after_loop):
            self._driver.feed(ev.SiloFailed(self._silo, failure.code, "evaluation" if evaluation else "training"))
        if decline.after_loop and not evaluation:
            reason = FAILED_AFTER_LOOP
        if decline.late_report and decline.reason == pb.DECLINE_DONE and not evaluation:
            reason = LATE_REPORT
        self._driver.feed(
            ev.Declined(self._silo, decline.round, decline.attempt, evaluation, reason, decline.cut_short)
        )
