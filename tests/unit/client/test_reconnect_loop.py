"""A session from Hello to Stored, against a server in memory."""

import asyncio
import logging

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel import Client, Evaluation, Update
from umbel.client.channel.process import CodeFault
from umbel.client.connection import training_member
from umbel.client.connection.member import RefusedError, Timing
from umbel.client.loader import LoadError, load
from umbel.client.protocol import messages
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError

from .fakes import AGAIN, BROKEN, CLOSED, Adding, FakeServer, member
from .gated_client import Gated, ended, reached, running


@pytest.fixture
def server():
    return FakeServer({"w": np.arange(3, dtype=np.float32)})


# ---- one round


async def test_declares_its_examples_after_welcome(server, tmp_path):
    async with running(Adding(), server, tmp_path):
        assert (await server.joined()).declared == 5


async def test_an_update_is_the_difference_with_token_steps_and_metrics(server, tmp_path):
    async with running(Adding(), server, tmp_path):
        (await server.joined()).say(server.task(3, attempt=2))
        header, update = await server.updates.get()
    assert (header.job_uid, header.epoch, header.round, header.attempt) == ("uid", 1, 3, 2)
    assert (header.steps_done, header.steps_planned, header.gradients) == (2, 2, False)
    assert dict(header.scalars) == {"loss": 0.5}
    assert header.length == server.up.nbytes
    np.testing.assert_array_equal(update["w"], [2, 2, 2])


async def test_a_model_that_the_client_still_has_is_not_fetched_again(server, tmp_path):
    async with running(Adding(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await server.updates.get()
        session.say(server.task(1, phase=pb.EVALUATE))
        report = await server.evaluations.get()
    assert (report.num_examples, dict(report.metrics)) == (4, {"sum": 3.0})
    assert server.fetches == 1


async def test_training_may_write_to_its_parameters_without_changing_what_comes_next(server, tmp_path):
    async with running(Adding(), server, tmp_path):
        session = await server.joined()
        for round_ in (1, 2):
            session.say(server.task(round_))
            _, update = await server.updates.get()
            np.testing.assert_array_equal(update["w"], [2, 2, 2])


async def test_gradients_are_sent_negated_and_marked_as_such(server, tmp_path):
    class Gradients(Adding):
        def fit(self, parameters, ctx):
            return Update.from_gradients({"w": np.array([1.0, -2.0, 0.0])}, metrics={"loss": 1})

    async with running(Gradients(), server, tmp_path):
        (await server.joined()).say(server.task(1))
        header, update = await server.updates.get()
    assert header.gradients
    np.testing.assert_array_equal(update["w"], [-1, 2, 0])


async def test_the_training_loss_is_of_the_incoming_model_and_measured_first(server, tmp_path):
    class Fair(Adding):
        def training_loss(self, parameters, ctx):
            return parameters["w"].sum()

    async with running(Fair(), server, tmp_path):
        (await server.joined()).say(server.task(1, training_loss=True))
        header, _ = await server.updates.get()
    assert dict(header.scalars) == {"loss": 0.5, "training_loss": 3.0}


async def test_the_same_seed_round_and_silo_draw_the_same_numbers_in_another_attempt(server, tmp_path):
    class Drawing(Adding):
        def fit(self, parameters, ctx):
            parameters["w"][:] = [ctx.generator.random(), np.random.random(), 0]
            return Update(parameters)

    drawn = []
    async with running(Drawing(), server, tmp_path):
        session = await server.joined()
        for round_, attempt in ((1, 1), (1, 2), (2, 1)):
            session.say(server.task(round_, attempt=attempt))
            drawn.append((await server.updates.get())[1]["w"].tolist())
    assert drawn[0] == drawn[1]
    assert drawn[0][0] != drawn[2][0]
    assert drawn[0][1] != drawn[2][1]


async def test_a_changed_number_of_examples_is_declared(server, tmp_path):
    app = Adding()
    async with running(app, server, tmp_path):
        session = await server.joined()
        app.examples = 6
        session.say(server.task(1))
        assert (await session.heard()).declare.num_examples == 6


async def test_examples_are_counted_again_after_the_update_is_sent(server, tmp_path):
    counted = asyncio.Event()

    class Slow(Adding):
        def num_examples(self, ctx):
            if self.examples == 6:  # the second time
                asyncio.run_coroutine_threadsafe(counted.wait(), loop).result()
            return self.examples

    loop, app = asyncio.get_running_loop(), Slow()
    async with running(app, server, tmp_path):
        session = await server.joined()
        app.examples = 6
        session.say(server.task(1))
        await server.updates.get()
        counted.set()
        assert (await session.heard()).declare.num_examples == 6


async def test_an_evaluation_is_answered_again_after_a_suspension(server, tmp_path, monkeypatch):
    """By then its first deadline is long over."""
    loop = asyncio.get_running_loop()
    clock = loop.time
    async with running(Adding(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, phase=pb.EVALUATE, seconds_left=20.0))
        first = await server.evaluations.get()
        monkeypatch.setattr(loop, "time", lambda: clock() + 30.0)
        session.say(server.task(1, phase=pb.EVALUATE))
        assert await server.evaluations.get() == first


async def test_heartbeats_keep_the_stream_from_idling(server, tmp_path):
    async with running(Adding(), server, tmp_path, Timing(heartbeat=0.0)):
        session = await server.joined()
        assert (await session.heard()).WhichOneof("kind") == "heartbeat"


# ---- stopping


async def test_wrap_up_ends_training_after_the_current_step_and_the_result_is_sent(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await reached(app.started)
        session.say(pb.ServerMessage(wrap_up=pb.WrapUp(round=1, attempt=1, seconds_left=1)))
        header, update = await server.updates.get()
    assert (header.steps_done, header.steps_planned) == (1, 4)
    np.testing.assert_array_equal(update["w"], [1, 1, 1])


async def test_wrap_up_of_another_attempt_changes_nothing(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, attempt=2))
        await reached(app.started)
        session.say(pb.ServerMessage(wrap_up=pb.WrapUp(round=1, attempt=1)))
        app.gate.set()
        header, _ = await server.updates.get()
    assert header.steps_done == 4


async def test_without_partial_updates_training_continues_after_wrap_up(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, accepts_partial=False))
        await reached(app.started)
        session.say(pb.ServerMessage(wrap_up=pb.WrapUp(round=1, attempt=1)))
        app.gate.set()
        header, _ = await server.updates.get()
    assert (header.steps_done, app.stopped) == (4, False)


@pytest.mark.parametrize("planned", [4, 0])
async def test_without_a_session_the_silo_ends_training_by_its_own_clock(server, tmp_path, planned):
    class Waiting(Adding):
        def fit(self, parameters, ctx):
            while not ctx.should_stop:
                pass
            ctx.progress(1, planned or None)
            return Update(parameters)

    async with running(Waiting(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, seconds_left=3600.0, grace_seconds=3600.0))
        session.break_off()
        await server.joined()
        header, _ = await server.updates.get()
    assert (header.steps_done, header.steps_planned, header.cut_short) == (1, planned, not planned)


async def test_cancel_stops_training_and_nothing_is_sent(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await reached(app.started)
        session.say(pb.ServerMessage(cancel=pb.Cancel(round=1, attempt=1, phase=pb.TRAIN)))
        app.started.clear()
        session.say(server.task(2))
        await reached(app.started)  # one thread: the cancelled training has ended
        app.gate.set()
        header, _ = await server.updates.get()
    assert header.round == 2
    assert app.fits == 2
    assert server.updates.empty()


class Late(Adding):
    def fit(self, parameters, ctx):
        while not ctx.should_stop:
            pass
        return super().fit(parameters, ctx)


class Unprepared(Late):
    """Its code fails if there was no batch, like many scripts."""

    def fit(self, parameters, ctx):
        update = super().fit(parameters, ctx)
        for _ in ctx.steps([None]):
            loss = 0.5
        update.metrics["loss"] = loss
        return update


@pytest.mark.parametrize("client", [Late, Unprepared])
async def test_a_training_without_a_finished_step_is_declined(server, tmp_path, caplog, client):
    async with running(client(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, seconds_left=1000.0, grace_seconds=1000.0))
        assert (await session.heard()).WhichOneof("kind") == "decline"
    assert "the round closed before the first step finished" in caplog.text
    assert "UnboundLocalError" not in caplog.text


# ---- faults of the user's code


CANARY = "patient-4711"


class Raising(Adding):
    def fit(self, parameters, ctx):
        raise RuntimeError(CANARY)

    def evaluate(self, parameters, ctx):
        raise SystemExit(CANARY)


async def test_an_exception_declines_the_task_and_its_text_stays_in_the_silo(server, tmp_path, caplog):
    async with running(Raising(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, attempt=2))
        decline = (await session.heard()).decline
    failure = pb.Failure(reason="Code")
    assert decline == pb.Decline(round=1, attempt=2, phase=pb.TRAIN, reason=pb.DECLINE_ERROR, failure=failure)
    assert CANARY.encode() not in bytes(server.sent)
    assert "Traceback" in caplog.text
    assert CANARY in caplog.text


async def test_user_code_cannot_end_the_process(server, tmp_path):
    async with running(Raising(), server, tmp_path) as task:
        session = await server.joined()
        session.say(server.task(1, phase=pb.EVALUATE))
        assert (await session.heard()).decline.phase == pb.EVALUATE
        assert not task.done()


@pytest.mark.parametrize(
    ("returned", "fault"),
    [
        ({"w": np.array([0, np.nan, 0])}, "tensor 'w' has a NaN or infinite value"),
        ({"w": np.zeros(4)}, "tensor 'w' has shape (4,); the model's is (3,)"),
        ({}, "tensor 'w' is missing"),
        ({"w": np.zeros(3), "v": np.zeros(1)}, "tensor 'v' is not in the model"),
        ({"w": np.zeros(3, complex)}, "tensor 'w' is complex128"),
        ({"w": [[1], [2, 3]]}, "tensor 'w' is a list that numpy cannot read"),
    ],
)
async def test_an_invalid_result_is_declined_with_the_fault_in_the_log(server, tmp_path, caplog, returned, fault):
    class Wrong(Adding):
        def fit(self, parameters, ctx):
            return Update(returned)

    async with running(Wrong(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        assert (await session.heard()).decline.reason == pb.DECLINE_ERROR
    assert fault in caplog.text
    assert "Traceback" not in caplog.text


@pytest.mark.parametrize(
    ("result", "fault"),
    [
        ({"accuracy": 1.0}, "`evaluate` returned dict"),
        (Evaluation(0, {}), "`evaluate` counted 0 examples"),
    ],
)
async def test_an_invalid_evaluation_is_declined(server, tmp_path, caplog, result, fault):
    class Wrong(Adding):
        def evaluate(self, parameters, ctx):
            return result

    async with running(Wrong(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, phase=pb.EVALUATE))
        assert (await session.heard()).decline.reason == pb.DECLINE_ERROR
    assert fault in caplog.text


async def test_an_invalid_metric_is_left_out_alone_and_reported(server, tmp_path, caplog):
    class Undefined(Adding):
        def evaluate(self, parameters, ctx):
            return Evaluation(np.array(3), {"auc": None, "accuracy": np.array([0.5])})

    async with running(Undefined(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, phase=pb.EVALUATE))
        found = await server.evaluations.get()
    assert (found.num_examples, dict(found.metrics)) == (3, {"accuracy": 0.5})
    assert "metric auc is None" in caplog.text


async def test_a_missing_method_declines_the_task_as_unsupported(server, tmp_path):
    async with running(Adding(), server, tmp_path):  # has no training_loss
        session = await server.joined()
        session.say(server.task(1, training_loss=True))
        assert (await session.heard()).decline.reason == pb.DECLINE_UNSUPPORTED


@pytest.mark.parametrize("count", [0, -1, 1.5, True, None])
async def test_an_invalid_count_of_examples_ends_the_client_with_one_line(server, tmp_path, count):
    app = Adding()
    app.examples = count
    async with running(app, server, tmp_path) as task:
        session = await server.sessions.get()
        session.say(server.welcome())
        with pytest.raises(CodeFault, match="`num_examples` returned"):
            await task


# ---- the network


async def test_a_reconnect_does_not_start_training_again(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await reached(app.started)
        session.break_off()
        session = await server.joined()
        session.say(server.task(1))
        app.gate.set()
        header, _ = await server.updates.get()
    assert (app.fits, header.steps_done) == (1, 4)


async def test_a_result_that_is_ready_while_disconnected_is_sent_on_the_next_session(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await reached(app.started)
        session.break_off()
        app.gate.set()
        await server.joined()  # this time the server does not repeat the task
        header, _ = await server.updates.get()
    assert header.round == 1


async def test_after_a_lost_answer_the_same_update_is_sent_again(server, tmp_path):
    app = Gated()
    app.gate.set()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        first = await server.updates.get()
        session.break_off()
        session = await server.joined()
        session.say(server.task(1))
        again = await server.updates.get()
    assert app.fits == 1
    assert first[0] == again[0]
    np.testing.assert_array_equal(first[1]["w"], again[1]["w"])


async def test_a_declined_task_that_comes_again_is_declined_without_another_try(server, tmp_path):
    async with running(Raising(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await session.heard()
        session.break_off()
        session = await server.joined()
        session.say(server.task(1))
        assert (await session.heard()).WhichOneof("kind") == "decline"


async def test_after_a_restart_of_a_server_that_names_no_timeout_a_running_task_is_done_again(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await reached(app.started)
        session.break_off()
        server.epoch = 2
        session = await server.joined()
        session.say(server.task(1, attempt=2))
        app.gate.set()
        header, _ = await server.updates.get()
    assert (header.epoch, header.attempt, app.fits) == (2, 2, 2)
    assert server.updates.empty()


@pytest.mark.parametrize("answer", [AGAIN, BROKEN])
async def test_an_upload_that_did_not_get_through_is_repeated(server, tmp_path, answer):
    server.answers = [answer, BROKEN]
    async with running(Adding(), server, tmp_path):
        (await server.joined()).say(server.task(1))
        while (await server.updates.get())[0].round != 1:
            pass
    assert len(server.answers) <= 1


@pytest.mark.parametrize(
    ("answer", "words"),
    [(CLOSED, "too late"), (pb.Ack(code=pb.REJECTED, reason=pb.OUT_OF_RANGE), "rejected the update: OUT_OF_RANGE")],
)
async def test_a_refused_update_is_dropped_and_the_log_says_why(server, tmp_path, caplog, answer, words):
    server.answers = [answer]
    async with running(Adding(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await server.updates.get()
        session.say(server.task(2))
        assert (await server.updates.get())[0].round == 2
    assert words in caplog.text


async def test_a_refusal_that_comes_after_the_next_task_is_reported(server, tmp_path, caplog):
    server.answers = [pb.Ack(code=pb.REJECTED, reason=pb.OUT_OF_RANGE)]
    server.answering.clear()
    async with running(Adding(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        await server.updates.get()
        session.say(server.task(2))
        await server.updates.get()
        server.answering.set()
        session.say(server.task(3))
        await server.updates.get()
    assert "values beyond spec.limits.maxAbs" in caplog.text
    assert "the server rejected the update" in (tmp_path / "notices.jsonl").read_text()


async def test_a_silo_that_misses_the_deadline_is_told_which_setting_to_raise(server, tmp_path, caplog):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, seconds_left=0.5, grace_seconds=0.0, accepts_partial=False))
        session.say(pb.ServerMessage(cancel=pb.Cancel(round=1, attempt=1, phase=pb.TRAIN)))
        app.gate.set()
        session.say(server.task(2))
        await server.updates.get()
    assert "not done in 0.5 s: raise rounds.timeoutSeconds" in caplog.text


async def test_temporary_errors_are_retried_for_ever(server, tmp_path):
    server.dial_faults = [BROKEN] * 20
    async with running(Adding(), server, tmp_path):
        assert (await server.joined()).declared == 5


async def test_a_permanent_error_ends_the_client(server, tmp_path):
    server.dial_faults = [TransportError("PERMISSION_DENIED: not a member", retry=False)]
    with pytest.raises(TransportError, match="not a member"):
        await member(Adding(), server, tmp_path).run()


async def test_only_a_permanent_refusal_ends_the_client(server, tmp_path):
    refused = {"reason": pb.SHUTTING_DOWN, "message": "the server is stopping"}
    async with running(Adding(), server, tmp_path) as task:
        session = await server.sessions.get()
        session.say(pb.ServerMessage(refused=pb.Refused(**refused, permanent=False)))
        session = await server.sessions.get()
        session.say(pb.ServerMessage(refused=pb.Refused(**refused, permanent=True)))
        with pytest.raises(RefusedError, match="SHUTTING_DOWN: the server is stopping"):
            await task


async def test_messages_and_fields_of_later_servers_are_ignored(server, tmp_path):
    """Unknown messages come before and after Welcome, and unknown fields in a known message."""
    unknown = pb.ServerMessage.FromString(bytes.fromhex("fa 01 02 00 00"))
    async with running(Adding(), server, tmp_path):
        session = await server.sessions.get()
        await session.heard()
        session.say(unknown)
        session.say(pb.ServerMessage.FromString(server.welcome().SerializeToString() + bytes.fromhex("fa 01 00")))
        await session.heard()
        session.say(unknown)
        session.say(server.task(1))
        assert (await server.updates.get())[0].round == 1


async def test_a_server_that_speaks_another_version_is_refused_with_both(server, tmp_path):
    async with running(Adding(), server, tmp_path) as task:
        session = await server.sessions.get()
        other = server.welcome()
        other.welcome.protocol_version = 3
        session.say(other)
        with pytest.raises(
            RefusedError,
            match="the server speaks protocol version 3, but this client speaks 1; update whichever is older",
        ):
            await task


async def test_an_older_server_gets_its_own_version_of_the_protocol(server, tmp_path, monkeypatch):
    for module in (messages, training_member):
        monkeypatch.setattr(module, "PROTOCOL_VERSIONS", (1, 2))
    async with running(Adding(), server, tmp_path):
        session = await server.sessions.get()
        assert list((await session.heard()).hello.protocol_versions) == [1, 2]
        session.say(server.welcome())
        assert (await session.heard()).declare.num_examples == 5


async def test_a_process_serves_one_job_only(server, tmp_path):
    async with running(Adding(), server, tmp_path) as task:
        session = await server.joined()
        session.break_off()
        session = await server.sessions.get()
        other = server.welcome()
        other.welcome.job_uid = "another"
        session.say(other)
        with pytest.raises(RefusedError, match="a different job"):
            await task


# ---- the end


async def test_the_final_model_is_stored_passed_to_the_client_and_confirmed(server, tmp_path):
    class Proud(Adding):
        def finished(self, parameters, ctx):
            self.final = parameters["w"].copy()

    app = Proud()
    async with running(app, server, tmp_path) as task:
        session = await server.joined()
        session.say(server.finished())
        assert await ended(task, session) == "Complete"
    np.testing.assert_array_equal(load_file(tmp_path / "model.safetensors")["w"], [0, 1, 2])
    np.testing.assert_array_equal(app.final, [0, 1, 2])
    assert sorted(p.name for p in tmp_path.iterdir()) == ["data-history.json", "model.safetensors"]


async def test_a_final_model_that_the_client_already_has_is_not_fetched(server, tmp_path):
    async with running(Adding(), server, tmp_path) as task:
        session = await server.joined()
        session.say(server.task(1))
        await server.updates.get()
        session.say(server.finished())
        await ended(task, session)
    assert server.fetches == 1


async def test_the_end_of_the_job_stops_a_running_training(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path) as task:
        session = await server.joined()
        session.say(server.task(1))
        await reached(app.started)
        session.say(server.finished())
        assert await ended(task, session) == "Complete"
    assert app.stopped
    assert server.updates.empty()


async def test_a_failing_finished_does_not_lose_the_model(server, tmp_path, caplog):
    class Sorry(Adding):
        def finished(self, parameters, ctx):
            raise RuntimeError("no printer")

    async with running(Sorry(), server, tmp_path) as task:
        session = await server.joined()
        session.say(server.finished())
        assert await ended(task, session) == "Complete"
    assert (tmp_path / "model.safetensors").exists()
    assert "no printer" in caplog.text


async def test_a_failed_job_without_a_model_ends_the_client_too(server, tmp_path):
    async with running(Adding(), server, tmp_path) as task:
        session = await server.joined()
        session.say(pb.ServerMessage(finished=pb.Finished(outcome="Failed", reason="Diverged")))
        assert await task == "Failed"
    assert not (tmp_path / "model.safetensors").exists()


@pytest.fixture(autouse=True)
def _log_level(caplog):
    caplog.set_level(logging.INFO, logger="umbel.client")


EMPTY = Client()


def test_a_client_without_methods_is_rejected_when_it_is_loaded():
    with pytest.raises(LoadError, match="lacks `num_examples` and `fit`"):
        load(f"{__name__}:EMPTY")
