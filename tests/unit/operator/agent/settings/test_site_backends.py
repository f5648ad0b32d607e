"""What a site file may contain for each backend, and the state directory of backends without a cluster."""

import errno
import fcntl
import os
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from umbel.errors import CliError
from umbel_operator.agent.backends import selection
from umbel_operator.agent.backends.process.backend import ProcessBackend
from umbel_operator.agent.settings import site
from umbel_operator.agent.settings.site import BackendName, SiteError
from umbel_operator.agent.storage import directory
from umbel_operator.agent.storage.directory import DirectoryError, StateDirectory, default_directory
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.cli.agent.agent import agent

BACKENDS: tuple[BackendName, ...] = ("kubernetes", "process", "slurm")
PROCESS = {"process": {"python": "/srv/venv/bin/python"}}
SLURM = {"slurm": {"python": "/srv/venv/bin/python"}}


def faults(data: dict[str, Any], backend: BackendName | None = None) -> list[str]:
    def read() -> None:
        found = site.parse({"silo": "a", **data})
        assert backend is not None
        site.check_backend(found, backend)

    with pytest.raises(SiteError) as error:
        read()
    return str(error.value).splitlines()


@pytest.mark.parametrize(
    ("backend", "data"),
    [
        ("kubernetes", {"datasets": {"ct": {"volumeClaim": "ct"}}, "state": {"size": "2Gi"}}),
        ("process", {**PROCESS, "datasets": {"ct": {"path": "/srv/ct"}}, "pods": {"ceilings": {"cpu": 4}}}),
        ("slurm", {**SLURM, "datasets": {"ct": {"path": "/shared/ct"}, "named": {}}}),
        ("slurm", {"slurm": {"container": {}, "partition": "fl", "options": {"exclusive": "", "gres": "gpu:1"}}}),
    ],
)
def test_a_site_file_fits_only_its_own_backend(backend: BackendName, data: dict[str, Any]) -> None:
    site.check_backend(site.parse({"silo": "a", **data}), backend)
    for other in BACKENDS:
        assert other == backend or any(f"backend {other}" in line for line in faults(data, other))


@pytest.mark.parametrize(
    ("backend", "data", "lines"),
    [
        ("process", {}, ["process: is missing; add it: the backend process needs it"]),
        ("slurm", {}, ["slurm: is missing; add it: the backend slurm needs it"]),
        ("slurm", {**SLURM, **PROCESS}, ["process: does not apply to the backend slurm; remove it"]),
        ("kubernetes", SLURM, ["slurm: does not apply to the backend kubernetes; remove it"]),
        (
            "process",
            {**PROCESS, "network": {}, "pods": {"runtimeClassName": "nvidia"}},
            [
                "network: does not apply to the backend process; remove it",
                "pods.runtimeClassName: does not apply to the backend process; remove it",
            ],
        ),
        (
            "slurm",
            {**SLURM, "datasets": {"ct": {"volumeClaim": "ct"}}},
            ["datasets.ct.volumeClaim: does not apply to the backend slurm; set path"],
        ),
        (
            "kubernetes",
            {"datasets": {"ct": {"path": "/srv/ct"}}},
            ["datasets.ct.path: does not apply to a pod; set volumeClaim"],
        ),
    ],
)
def test_sections_of_other_backends_are_refused(backend: BackendName, data: dict[str, Any], lines: list[str]) -> None:
    assert faults(data, backend) == lines


@pytest.mark.parametrize(
    ("data", "line"),
    [
        (
            {"process": {}},
            "process: requires either python or container; set exactly one of them",
        ),
        (
            {"process": {"python": "venv/bin/python"}},
            "process.python: 'venv/bin/python' is not an absolute path; use a value like /srv/umbel/venv/bin/python",
        ),
        (
            {"process": {"python": "/p", "pyhton": "/p"}},
            "process.pyhton: unknown field; did you mean python?",
        ),
        (
            {"datasets": {"ct": {"path": "../ct"}}},
            "datasets.ct.path: '../ct' is not an absolute path; use a value like /srv/umbel/venv/bin/python",
        ),
        ({"slurm": {}}, "slurm: requires either python or container; set exactly one of them"),
        (
            {"slurm": {"python": "/p", "options": {"partition": "fl"}}},
            "slurm.options: has partition; set it outside options, as slurm.partition",
        ),
        (
            {"slurm": {"python": "/p", "options": {"mem-per-gpu": "1G", "mem": ""}}},
            "slurm.options: has mem and mem-per-gpu, which sbatch does not accept together; keep only one",
        ),
        (
            {"slurm": {"python": "/p", "options": {"clusters": "east,west"}}},
            "slurm.options: clusters names several clusters, whose job IDs may be the same; remove it, or correct it",
        ),
        (
            {"slurm": {"python": "/p", "timeLimitSeconds": 30}},
            "slurm.timeLimitSeconds: 30 is less than 60; use at least 60",
        ),
        (
            {"slurm": {"python": "/p", "timeLimitSeconds": 150}},
            "slurm: has timeLimitSeconds 150 and termSeconds 180: each client would be told to stop as soon as it "
            "starts; increase timeLimitSeconds, or decrease termSeconds",
        ),
    ],
)
def test_faults_name_the_field_and_the_remedy(data: dict[str, Any], line: str) -> None:
    assert faults(data) == [line]


@pytest.mark.parametrize("name", ["wrap", "uid", "export", "job-name", "output"])
def test_options_that_would_take_control_from_the_agent_are_refused(name: str) -> None:
    (line,) = faults({"slurm": {"python": "/p", "options": {name: "x"}}})
    assert line.startswith(f"slurm.options: {name} is not a supported option")


def test_the_check_says_what_is_wrong_for_a_backend(tmp_path: Path) -> None:
    file = tmp_path / "site.yaml"
    file.write_text(yaml.safe_dump({"silo": "a", **PROCESS}))
    run = CliRunner().invoke(agent, ["check", "--site", str(file), "--backend", "process"])
    assert run.exit_code == 0
    run = CliRunner().invoke(agent, ["check", "--site", str(file), "--backend", "slurm"])
    assert isinstance(run.exception, SiteError)
    assert "slurm: is missing" in str(run.exception)


@pytest.mark.parametrize(
    ("backend", "given", "words"),
    [
        ("process", {"--kubeconfig": "x"}, "--kubeconfig: does not apply to the backend process; remove the option"),
        ("slurm", {"--hub-secret": "x"}, "--hub-secret: does not apply to the backend slurm; remove the option"),
    ],
)
def test_an_option_for_another_backend_is_refused(backend: BackendName, given: dict[str, str], words: str) -> None:
    with pytest.raises(CliError, match=words):
        selection.check_options(backend, given)
    selection.check_options(backend, dict.fromkeys(given, ""))


# ---- the state directory


def test_two_agents_never_share_a_state_directory(tmp_path: Path) -> None:
    first, second = StateDirectory(tmp_path / "state"), StateDirectory(tmp_path / "state")
    first.hold()
    try:
        with pytest.raises(DirectoryError, match="another agent is using it"):
            second.hold()
    finally:
        first.close()
    second.hold()
    second.close()
    assert (tmp_path / "state").stat().st_mode & 0o777 == 0o700


def test_missing_locks_are_not_mistaken_for_another_agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A mock answers like Lustre if it is mounted without the option `flock`."""

    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    monkeypatch.setattr(fcntl, "flock", refuse)
    with pytest.raises(DirectoryError, match=r"does not support locks .* the flock option"):
        StateDirectory(tmp_path).hold()


def test_an_unusable_state_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(DirectoryError, match="cannot be used"):
        StateDirectory(tmp_path / "file").hold()


def test_a_clients_folder_is_private_and_survives_a_round_trip(tmp_path: Path) -> None:
    held = StateDirectory(tmp_path)
    held.hold()
    owner = Owner("digits-abc", "digits", "default", "uid-1")
    folder = held.folder(owner)
    directory.make(folder, owner, b"key")
    directory.install(folder, "certificate", "authorities")
    (kept,) = held.of("digits-abc")
    assert (kept.key, kept.certificate, kept.authorities) == ("key", "certificate", "authorities")
    assert kept.owner == owner
    assert folder.name == "digits-abc-uid-1"
    assert folder.stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_mode & 0o777 for path in (folder / "tls").iterdir()} == {0o600}
    (held.path / "clients/half-made").mkdir()
    assert held.of("digits-abc") == (kept,)
    assert held.of("other") == ()
    directory.remove_secrets(folder)
    assert not held.of("digits-abc")[0].secrets
    directory.remove_all(folder)
    assert held.of("digits-abc") == ()
    held.close()


def two_clients(held: StateDirectory) -> dict[str, Path]:
    """Makes the folders of the clients `one` and `other` and returns them."""
    held.hold()
    owners = [Owner(name, "digits", "default", str(uuid.uuid4())) for name in ("one", "other")]
    for owner in owners:
        directory.make(held.folder(owner), owner, b"key")
    return {owner.client: held.folder(owner) for owner in owners}


@pytest.mark.parametrize("seen", [True, False])
async def test_a_folder_that_cannot_be_read_concerns_its_client_alone(tmp_path: Path, seen: bool) -> None:
    """Also if an agent that has just started has never read it."""
    held, found = StateDirectory(tmp_path), site.parse({"silo": "a", "datasets": {"named": {}}, **PROCESS})
    record = two_clients(held)["one"] / directory.OWNER
    backend = ProcessBackend(held, {})
    if seen:
        assert await backend.known() == {"one", "other"}
    record.unlink()
    record.mkdir()
    with pytest.raises(BackendError, match="the silo's state directory cannot be used"):
        await backend.observe("one", None, found)
    assert (await backend.observe("other", None, found)).has_remains
    assert await backend.known() == {"one", "other"}, "neither is given up"
    held.close()


def test_a_client_in_a_container_reports_in_its_state(tmp_path: Path) -> None:
    held = StateDirectory(tmp_path)
    (two_clients(held)["one"] / directory.STATE_REPORT).write_text("{}")
    assert [kept.report for kept in held.all()].count("{}") == 1
    held.close()


@pytest.mark.parametrize(
    "put", [Path.mkdir, os.mkfifo, lambda path: path.symlink_to(path), lambda path: path.symlink_to("/etc/hostname")]
)
def test_whatever_a_client_leaves_as_its_report_can_be_read(tmp_path: Path, put: Callable[[Path], None]) -> None:
    held = StateDirectory(tmp_path)
    put(two_clients(held)["one"] / directory.REPORT)
    assert [kept.report for kept in held.of("one")] == [""]
    assert [kept.report for kept in held.of("other")] == [None]
    held.close()


def test_a_log_that_grows_too_large_begins_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "LOG_BYTES", 10)
    log = tmp_path / "client.log"
    with open(log, "ab", buffering=0) as writer:
        writer.write(b"0123456789")
        directory.rotate_large_log(log)
        assert log.stat().st_size == 10
        writer.write(b"ab")
        directory.rotate_large_log(log)
        writer.write(b"cd")
    assert log.read_bytes() == b"cd"
    assert (tmp_path / "client.log.1").read_bytes() == b"0123456789ab"
    directory.rotate_large_log(tmp_path / "none.log")


def test_the_default_state_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    found = StateDirectory(default_directory("a")).path
    assert found == Path(os.path.expanduser("~/.local/state/umbel/a"))
