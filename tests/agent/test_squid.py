"""Silos behind a real Squid, with the manual's lines. The hub is that of `test_entrance`."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from agent.silos_with_agents import ENDLESS, UMBEL, federation, process_site, until
from agent.squid import MANUAL, Squid, prepared
from agent.through_entrance import SILOS, join
from api.entrance import entrance
from api.joining import Hub
from api.operator_process import install
from tunnels import HOST
from umbel_cluster import api as _api
from umbel_cluster.ports import free_port

pytestmark = [pytest.mark.api, pytest.mark.process]


class Route(NamedTuple):
    hub: Hub
    squid: Squid


@pytest.fixture(scope="module")
def route(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Route]:
    folder = tmp_path_factory.mktemp("hub")
    inner = f"127.0.0.1:{free_port()}"
    port = free_port()
    with _api.serving(tmp_path_factory.mktemp("api")) as api, contextlib.ExitStack() as stack:
        install(api, [])
        hub = Hub(api, folder)
        hub.entrance = f"wss://{HOST}:{port}"
        stack.callback(hub.stop)
        hub.start(0, "--entrance", f"https://{HOST}:{port}", "--entrance-join", inner)
        stack.enter_context(entrance(api, folder, inner, port))
        yield Route(hub, stack.enter_context(prepared(hub.invite("first"))))


def check(squid: Squid, password: str, *options: str, good: bool) -> str:
    environment = os.environ | squid.environment(password)
    done = subprocess.run([UMBEL, "agent", "check", *options], env=environment, capture_output=True, text=True)
    assert done.returncode == (0 if good else 1), done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("missing", "advice"),
    [("http_upgrade", "Squid needs http_upgrade_request_protocols"), ("tls_out", "may distrust the hub's certificate")],
)
def test_the_check_says_what_squid_lacks(route: Route, tmp_path: Path, missing: str, advice: str) -> None:
    route.squid.start("old", MANUAL.replace(missing, "#"))
    options = f"--join={route.hub.invite('trying')}", f"--state-dir={tmp_path}"
    assert advice in check(route.squid, "old", *options, good=False)


def test_a_job_outlasts_a_changed_password_that_is_not_repeated(route: Route, tmp_path: Path) -> None:
    hub, squid = route
    squid.start("old")
    with federation(hub.api, tmp_path, SILOS, **ENDLESS) as job:
        agents = [join(job, silo, hub.invite(silo), process_site(), squid.environment("old")) for silo in SILOS]
        until(lambda: all(map(job.client, SILOS)) and job.rounds() >= 2, "rounds through Squid", agents[0].log)
        first = f"--state-dir={agents[0].state_dir}"
        assert "the agent: good" in check(squid, "old", first, good=True)

        squid.start("new")
        for agent in agents:
            for log in (agent.folder / "agent.log", agent.state_dir / "outlet.log"):
                until(lambda log=log: "only every 5 minutes" in log.read_text(), "the log says so", log.read_text)
        assert "rejected the user name or password" in check(squid, "old", first, good=False)
        assert "the agent: the proxy has refused its password" in check(squid, "new", first, good=False)

        before = job.rounds()
        for agent in agents:
            agent.end()
            agent.environment = squid.environment("new")
            agent.start()
        until(lambda: job.rounds() >= before + 2, "rounds with the new password", agents[0].log)
        check(squid, "new", first, good=True)
    squid.stop()
    assert len(SILOS) <= squid.refusals() <= 2 * len(SILOS), "agent and outlet may be refused at the same moment"
