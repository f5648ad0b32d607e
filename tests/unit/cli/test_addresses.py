"""Addresses and folders that cannot be used are refused before anything starts, in one line."""

from pathlib import Path

import pytest

from umbel.cli.main import run

SERVER = ("server", "--job", ".", "--state", "state", "--uid", "a", "--tls", ".")
CLIENT = ("client", "--client", "a:b", "--silo", "a", "--state", "state")


@pytest.mark.parametrize(
    ("command", "option", "value", "remedy"),
    [
        (SERVER, "--listen", "grpcs://0.0.0.0:99999", "use the form grpcs://host:8443"),
        (SERVER, "--listen", "0.0.0.0:8443", "use the form grpcs://host:8443"),
        (SERVER, "--admin", "0.0.0.0:99999", "use the form host:port, with a port up to 65535"),
        (SERVER, "--http", "localhost", "use the form host:port, with a port up to 65535"),
        (CLIENT, "--server", "grpcs://hub:99999", "use the form grpcs://host:8443"),
        (CLIENT, "--server", "grpcs://hub:none", "use the form grpcs://host:8443"),
        (CLIENT, "--server", "grpcs://[::1", "use the form grpcs://host:8443"),
        (CLIENT, "--server", "hub", "use the form grpcs://host:8443"),
    ],
)
def test_an_invalid_address_is_refused(
    capsys: pytest.CaptureFixture[str], command: tuple[str, ...], option: str, value: str, remedy: str
) -> None:
    assert run([*command, option, value]) == 2
    assert capsys.readouterr().err == f"umbel: {option} {value}: invalid address; {remedy}\n"


def test_folders_that_a_server_cannot_use(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").touch()
    common = ["server", "--job", str(tmp_path), "--uid", "a", "--tls", str(tmp_path), "--state"]
    assert run([*common, str(tmp_path / "file")]) == 2
    assert capsys.readouterr().err.endswith("file: cannot be created: File exists; choose another folder\n")
    assert run([*common, str(tmp_path / "state")]) == 2
    assert "tls.crt cannot be read; the folder must contain tls.crt, tls.key, ca.crt\n" in capsys.readouterr().err
