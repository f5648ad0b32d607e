"""The server's side of the protocol: the calls that silos make.

Each call is checked before it reaches the round engine: first the identity, which the transport has authenticated, then
the membership, and then the content. Silo names never appear in a log, a count or an error.
"""

import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from concurrent.futures import Executor
from functools import partial

from umbel.common.contracts.failure_codes import METRIC_NOT_POOLED
from umbel.common.contracts.failure_report import CODE, Failure
from umbel.job import FederatedJob
from umbel.manifest.fields.config import Settings
from umbel.rounds import events as ev
from umbel.sdk.plain_numbers import find_lone_test_silo, find_plain, list_pooled_only, select_metrics_of_classes
from umbel.server import messages
from umbel.server.engine_driver import EngineDriver
from umbel.server.handlers.member_check import MemberCheck
from umbel.server.handlers.training_session import TrainingSession
from umbel.server.handlers.update_receiver import UpdateReceiver
from umbel.server.members.join_limit import JoinLimit
from umbel.server.members.sessions import Sessions
from umbel.server.telemetry.silo_table import EVALUATION
from umbel.server.telemetry.traffic import Traffic
from umbel.server.uploads.incoming import Uploads
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb
from umbel.wire.evaluations import metrics_of
from umbel.wire.transport import Broadcast, Bytes, Refusal


class FederationService:
    """The server's implementation of `umbel.wire.transport.Service`.

    Args:
        layouts: The layouts of the model and of an update.
        join_limit: The limit for the devices of a pool. Silos have no such limit.
    """

    def __init__(
        self,
        *,
        job: FederatedJob,
        uid: str,
        settings: Settings,
        driver: EngineDriver,
        sessions: Sessions,
        uploads: Uploads,
        traffic: Traffic,
        executor: Executor,
        layouts: tuple[Layout, Layout],
        join_limit: JoinLimit | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._metrics = [metric.name for metric in job.spec.metrics]
        pooled_only = list_pooled_only(job)
        # With differential privacy, only declared means are averaged, and the content of a report must not fail a job.
        self._pooled_only = [] if job.spec.privacy.differential_privacy else pooled_only
        self._lone_test_silo = find_lone_test_silo(job)
        self._driver = driver
        self._sessions = sessions
        self._traffic = traffic
        self._members = MemberCheck(driver.engine, uid, traffic)
        codec = codecs.named(job.spec.compression.updates)
        self._updates = UpdateReceiver(
            codec=codec,
            driver=driver,
            uploads=uploads,
            traffic=traffic,
            executor=executor,
            clock=clock,
            pooled_only=set(pooled_only) - driver.strategy.scalars,
        )
        self._new_session = partial(
            TrainingSession,
            job=job,
            uid=uid,
            settings=settings,
            driver=driver,
            sessions=sessions,
            traffic=traffic,
            layouts=layouts,
            join_limit=join_limit,
        )

    def certificate_seen(self, silo: str, expires: float) -> None:
        self._sessions.certificate_seen(silo, expires)
        if self._sessions.fleet and self._driver.engine.is_member(silo):
            self._sessions.fleet.note_certificate(expires)

    def turned_away(self) -> None:
        self._traffic.joins["unidentified"] += 1

    def session(self, silo: str, inbound: AsyncIterator[pb.ClientMessage]) -> AsyncGenerator[pb.ServerMessage]:
        return self._new_session(silo).run(inbound)

    async def get_model(self, silo: str, request: pb.GetModelRequest) -> Broadcast:
        self._members.check(silo, request.job_uid, "GetModel")
        self._driver.engine.note_model_request(silo)
        model = await self._driver.model.fetch(request.model_version, request.codec)
        if model is None:
            self._traffic.requests["GetModel", "NOT_FOUND"] += 1
            raise Refusal(
                "NOT_FOUND", "the server has another version of the model now, or does not encode it like this"
            )
        self._sessions.handover.asked(silo)
        self._traffic.requests["GetModel", "OK"] += 1
        self._traffic.down += model.length
        return model

    async def put_update(self, silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        self._members.check(silo, header.job_uid, "PutUpdate")
        return await self._updates.put_update(silo, header, frames)

    async def get_held(self, silo: str, header: pb.UpdateHeader) -> int:
        self._members.check(silo, header.job_uid, "PutUpdate")
        return await self._updates.held(silo, header)

    def unreadable(self, silo: str, *, cut_off: bool = False) -> None:
        self._updates.unreadable(silo, cut_off=cut_off)

    async def put_evaluation(self, silo: str, report: pb.Evaluation) -> pb.Ack:
        self._members.check(silo, report.job_uid, "PutEvaluation")
        self._traffic.requests["PutEvaluation", "OK"] += 1
        metrics = metrics_of(report, self._metrics)
        is_lone = silo == self._lone_test_silo
        pooled_only = select_metrics_of_classes(self._pooled_only) if is_lone else self._pooled_only
        if not report.means_checked and find_plain(metrics, pooled_only):
            return self._refuse_plain_metric(silo, report)
        event = ev.EvaluationArrived(
            silo,
            epoch=report.epoch,
            round=report.round,
            attempt=report.attempt,
            examples=report.num_examples,
            metrics=metrics,
            columns=tuple(report.columns),
            baselines=tuple(report.baselines.items()),
        )
        return self._driver.take_evaluation(event)

    def _refuse_plain_metric(self, silo: str, report: pb.Evaluation) -> pb.Ack:
        """Fails the job for a client that does not check its plain numbers itself, as one in another language."""
        failure = Failure(CODE, code=METRIC_NOT_POOLED.name)
        self._sessions.silos.failed(silo, EVALUATION, failure)
        self._driver.feed(ev.SiloFailed(silo, failure.code, "evaluation"))
        self._driver.feed(ev.Declined(silo, report.round, report.attempt, evaluation=True, reason="DECLINE_ERROR"))
        return messages.ack("REJECTED", "MALFORMED")
