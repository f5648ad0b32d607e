"""The job of `examples/c-client`: a server that speaks both transports, silos in Python, and a device in C."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml
from process.harness import wait_for

from umbel.wire import pki

from .running import EXAMPLES, ONE_THREAD

EXAMPLE = EXAMPLES / "c-client"
NAME = pki.server_name("c-client", "default")
PATIENCE = 120.0
SANITIZERS = ("-fsanitize=address,undefined", "-fno-sanitize-recover=all")
ARMHF = Path(sys.prefix) / "armhf"  # libraries for 32-bit ARM


def build_cpp(folder: Path) -> Path:
    for name in ("c-client", "cpp-client"):
        shutil.copytree(EXAMPLES / name, folder / name, ignore=shutil.ignore_patterns("*.o", "umbel-client"))
    done = subprocess.run(["make"], cwd=folder / "cpp-client", capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, f"hack/setup-system tests installs what it takes to build this:\n{done.stderr}"
    return folder / "cpp-client/umbel-client"


def build(folder: Path) -> Path:
    """Builds the client with the compiler's memory and arithmetic sanitizers."""
    source = shutil.copytree(EXAMPLE, folder, ignore=shutil.ignore_patterns("*.o", "umbel-client"))
    done = subprocess.run(["make", "checked"], cwd=source, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, f"hack/setup-system tests installs what it takes to build this:\n{done.stderr}"
    return source / "umbel-client"


def build_for_arm(folder: Path) -> Path:
    """A script that runs the client on an emulated processor of 32 bits. The client stops at the first fault in
    arithmetic."""
    source = shutil.copytree(EXAMPLE, folder, ignore=shutil.ignore_patterns("*.o", "umbel-client"))
    compiler = f"arm-linux-gnueabihf-gcc --sysroot={ARMHF}"
    flags = "-O1 -fsanitize=undefined -fsanitize-undefined-trap-on-error"
    command = ["make", f"CC={compiler}", f"CFLAGS={flags}"]
    done = subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, f"hack/setup-system tests installs what it takes to build this:\n{done.stderr}"
    script = source / "emulated"
    script.write_text(f'#!/bin/sh\nexec qemu-arm -L {ARMHF} {source}/umbel-client "$@"\n')
    script.chmod(0o755)
    return script


class Federation:
    """``spec`` overrides whole sections of the job's, or removes them with None."""

    def __init__(self, folder: Path, **spec: Any) -> None:
        self.folder = folder
        self._running: list[subprocess.Popen[bytes]] = []
        job = yaml.safe_load((EXAMPLE / "job.yaml").read_text())
        job["spec"] = {name: section for name, section in (job["spec"] | spec).items() if section is not None}
        (folder / "job.yaml").write_text(yaml.safe_dump(job))
        self._authority = pki.Authority.create(folder / "ca")
        self._authority.issue(folder / "server/tls", pki.server_id("umbel.local", "default", "c-client"), [NAME])

    def start(self, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        """Starts a process whose output goes to ``<name>/log``."""
        (self.folder / name).mkdir(exist_ok=True)
        with (self.folder / name / "log").open("wb") as log:
            process = subprocess.Popen(
                list(map(str, command)),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **ONE_THREAD},
            )
        self._running.append(process)
        return process

    def server(self) -> subprocess.Popen[bytes]:
        return self.start(
            "server",
            *(sys.executable, "-m", "umbel", "server", "--job", self.folder / "job.yaml", "--path", EXAMPLE),
            *("--state", self.folder / "server/state", "--uid", "mixed", "--tls", self.folder / "server/tls"),
            *("--listen", "grpcs://127.0.0.1:0,https://127.0.0.1:0"),
            *("--admin", "127.0.0.1:0", "--http", "127.0.0.1:0", "--endpoints", self.folder / "endpoints.json"),
        )

    def addresses(self) -> list[str]:
        """Waits until the server listens, and returns its gRPC and HTTP addresses."""
        end = time.monotonic() + PATIENCE
        while not (self.folder / "endpoints.json").exists():
            assert time.monotonic() < end, self.said("server")
            time.sleep(0.05)
        found: list[str] = json.loads((self.folder / "endpoints.json").read_text())["listening"]
        return found

    def _identity(self, silo: str) -> Path:
        self._authority.issue(self.folder / silo / "tls", pki.silo_id("umbel.local", silo))
        return self.folder / silo / "tls"

    def strange_identity(self, silo: str) -> Path:
        """Makes credentials with the right name, signed by an authority that the server does not know."""
        folder = self.folder / "stranger"
        pki.Authority.create(folder / "ca").issue(folder / "tls", pki.silo_id("umbel.local", silo))
        (folder / "tls/ca.crt").write_bytes(self._authority.bundle)  # the client still trusts the server
        return folder / "tls"

    def python(self, silo: str, dataset: str, address: str) -> subprocess.Popen[bytes]:
        return self.start(
            silo,
            *(sys.executable, "-m", "umbel", "client", "--server", address, "--server-name", NAME),
            *("--tls", self._identity(silo), "--client", "client:app", "--path", EXAMPLE, "--silo", silo),
            *("--dataset", dataset, "--state", self.folder / silo / "state"),
        )

    def device(self, program: Path, address: str, *more: str | Path) -> subprocess.Popen[bytes]:
        data = self.digits()
        return self.start(
            "device",
            *(program, "--server", address, "--server-name", NAME, "--tls", self._identity("device")),
            *("--data", data, "--out", self.folder / "device/model.bin", "--power", self.folder, *more),
        )

    def devices(self, program: Path, address: str, pool: str, count: int) -> None:
        """Starts devices that share one key and are named ``device-0`` and so on."""
        self._authority.issue(self.folder / pool, pki.pool_id("umbel.local", pool))
        for name in (f"device-{number}" for number in range(count)):
            self.start(
                name,
                *(program, "--server", address, "--server-name", NAME, "--tls", self.folder / pool),
                *("--data", self.digits(), "--out", self.folder / name / "model.bin", "--power", self.folder),
            )

    def digits(self) -> Path:
        data = self.folder / "digits.txt"
        if not data.exists():
            with data.open("wb") as file:
                subprocess.run([sys.executable, EXAMPLE / "data.py", "digits-3-of-3"], stdout=file, check=True)
        return data

    def device_in_cpp(self, program: Path, address: str) -> subprocess.Popen[bytes]:
        address, tls, out = address.removeprefix("https://"), self._identity("device"), self.folder / "device/model.bin"
        return self.start("device", "sh", "-c", 'exec "$@" < "$0"', self.digits(), program, address, NAME, tls, out)

    def said(self, name: str) -> str:
        return (self.folder / name / "log").read_text()

    def until(self, device: subprocess.Popen[bytes], words: str) -> None:
        """Waits until the device's log contains ``words``."""

        def heard() -> bool:
            runs = device.poll() is None  # poll before reading the log, so that its last lines are not missed
            found = words in self.said("device")
            assert found or runs, self.said("device")
            return found

        wait_for(heard, f"the device to say {words!r}", PATIENCE)

    @property
    def history(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in (self.folder / "server/state/history.jsonl").read_text().splitlines()]

    def wait(self) -> list[int]:
        """Returns the exit codes of all processes, in the order in which they were started."""
        return [process.wait(PATIENCE) for process in self._running]

    def end(self) -> None:
        for process in self._running:
            if process.poll() is None:
                process.kill()
            process.wait()


@contextmanager
def federation(folder: Path, **spec: Any) -> Iterator[Federation]:
    made = Federation(folder, **spec)
    try:
        yield made
    finally:
        made.end()
