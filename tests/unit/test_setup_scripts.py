"""hack/setup and hack/setup-system say in one line what a machine lacks, and change nothing before they may.

The scripts are the real ones, in a copy. Stand-ins play an old Python, an ordinary user, sudo and apt, since a test may
not change the machine. `.ci/run` runs both scripts for real.
"""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from needs import linux_only

ROOT = Path(__file__).parents[2]
UTILITIES = ("dirname", "uname", "mktemp", "rm", "fold", "sed", "find", "grep", "env", "cat")


class Machine:
    """A clone with only its set-up scripts, on a machine that has nothing but a few utilities and stand-ins."""

    def __init__(self, folder: Path) -> None:
        self.clone, self.programs, self.sudo_log = folder / "clone", folder / "bin", folder / "sudo.log"
        (self.clone / "hack/tools").mkdir(parents=True)
        for name in ("hack/setup", "hack/setup-system", "hack/common.sh", "constraints.txt", ".python-version"):
            shutil.copy(ROOT / name, self.clone / name)
        self.programs.mkdir()
        for name in UTILITIES:
            (self.programs / name).symlink_to(str(shutil.which(name)))
        self.add("id", "echo 1000")
        self.add(self.clone / "hack/tools/build", "true")
        self._files = self._list()

    def add(self, program: str | Path, script: str) -> str:
        path = self.programs / program
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
        return str(path)

    def allow_sudo(self) -> None:
        self.add("apt-get", "exit 1")
        self.add("sudo", f'[ "$1" = -n ] || echo "$*" >> {self.sudo_log}; [ "$1" != install ] || cat > /dev/null')

    def run(self, *command: str, answer: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
        environment = {"PATH": str(self.programs), "HOME": str(self.clone.parent), "PYTHON": sys.executable}
        environment |= {"PIP_CONFIG_FILE": os.devnull, **variables}
        return subprocess.run(command, cwd=self.clone, env=environment, input=answer, capture_output=True, text=True)

    def refusal(self, *command: str, answer: str = "", **variables: str) -> str:
        """Returns the one line with which a script gives up, after checking that it has changed nothing."""
        done = self.run(*command, answer=answer, **variables)
        assert (done.returncode, self._list(), self.sudo_log.exists()) == (2, self._files, False), done.stderr
        (line,) = done.stderr.splitlines()
        return line

    def _list(self) -> set[Path]:
        return set(self.clone.rglob("*"))


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    made = Machine(tmp_path)
    made.add("python", '[ "$1" != --version ] || echo Python 3.12.1')
    return made


def test_an_old_python_is_named(machine: Machine) -> None:
    old = machine.add("python3.9", '[ "$1" = --version ] && echo Python 3.9.2')
    said = machine.refusal("hack/setup", "test", PYTHON=old)
    assert f"Python 3.14 or newer is needed, but {old} is Python 3.9.2" in said


def test_a_python_that_does_not_exist_is_named(machine: Machine) -> None:
    assert "there is no /opt/none" in machine.refusal("hack/setup", "run", PYTHON="/opt/none")


WITHOUT_VENV = "case $2 in *ensurepip*) exit 1 ;; *-venv*) echo python3.12-venv ;; esac"


def test_an_ordinary_user_is_told_the_package_of_venv(machine: Machine) -> None:
    machine.allow_sudo()
    said = machine.refusal("hack/setup", "run", PYTHON=machine.add("python3", WITHOUT_VENV))
    assert said.endswith("sudo apt-get install python3.12-venv")


def test_root_gets_the_package_of_venv(machine: Machine, tmp_path: Path) -> None:
    machine.add("id", "echo 0")
    machine.add("apt-get", f'echo "$*" >> {tmp_path}/apt.log')
    python = machine.add("python3", WITHOUT_VENV)
    done = machine.run("hack/setup", "python", PYTHON=python)
    assert (done.returncode, done.stdout) == (0, f"{python}\n"), done.stderr
    assert (tmp_path / "apt.log").read_text().endswith(" python3.12-venv\n")


def test_without_a_network_no_environment_is_begun(machine: Machine) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # it never listens, so connections are refused
        index = f"http://127.0.0.1:{closed.getsockname()[1]}/simple"
        assert "the Python package index cannot be reached" in machine.refusal("hack/setup", "run", PIP_INDEX_URL=index)


@linux_only
@pytest.mark.parametrize("sudo", [None, "exit 1"], ids=["no sudo", "not a sudoer"])
def test_a_part_says_that_it_needs_root_and_which_programs_are_missing(machine: Machine, sudo: str | None) -> None:
    if sudo:
        machine.add("sudo", sudo)
    machine.add("haproxy", "true")
    said = machine.refusal("hack/setup-system", "tests", "test-slurm", CI="true")
    assert "make test-slurm needs root or sudo" in said
    assert "slurm-client" in said
    assert "haproxy" not in said


@linux_only
@pytest.mark.parametrize("answer", ["n\n", "\n", ""], ids=["no", "return", "no input"])
def test_no_package_is_installed_without_a_yes(machine: Machine, answer: str) -> None:
    machine.allow_sudo()
    assert "nothing was installed" in machine.refusal("hack/setup-system", "cluster", answer=answer)


@linux_only
@pytest.mark.parametrize(("answer", "variables"), [("y\n", {}), ("", {"CI": "true"})], ids=["yes", "CI"])
def test_only_missing_packages_are_listed_and_installed(
    machine: Machine, answer: str, variables: dict[str, str]
) -> None:
    machine.allow_sudo()
    machine.add("containerd", "true")
    done = machine.run("hack/setup-system", "cluster", answer=answer, **variables)
    assert done.returncode == 0, done.stderr
    assert ("[y/N]" in done.stdout) == ("CI" not in variables)
    (installation,) = [line.split() for line in machine.sudo_log.read_text().splitlines() if "apt-get install" in line]
    for words in (installation, done.stdout.split()):
        assert "buildah" in words
        assert "containerd" not in words
    assert "--no-upgrade" in installation
