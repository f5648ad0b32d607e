"""What a journey needs of the backend in which its job runs."""

import json
import signal
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from cluster.scrape import Scrape
from process.harness import wait_for
from safetensors.numpy import load_file

from .table import SILOS, Object

CODE = Path(__file__).with_name("code")
PATIENCE = 240.0


class Ending(NamedTuple):
    """What the user gets. ``result``: the model's values by name, or the steps of an analysis."""

    outcome: str
    reason: str
    warnings: list[str]
    result: Any
    initial_loss: float | None = None


class Backend(ABC):
    """Runs one job at a time. ``data`` has a folder for each of the ``silos``."""

    data: Path
    silos: Sequence[str] = SILOS

    def prepare(self, manifest: Object) -> None:  # noqa: B027
        """Gives the manifest an image, if the backend needs one."""

    @abstractmethod
    def start(self, manifest: Object) -> None: ...

    @abstractmethod
    def ending(self) -> Ending:
        """Waits for the job's end."""

    @abstractmethod
    def signal_client(self, silo: str, number: signal.Signals) -> None: ...

    @abstractmethod
    def fetch_files(self, silo: str) -> Path:
        """Returns a folder with the files that the job's code has saved in this silo."""

    def kill_client(self, silo: str) -> None:
        self.signal_client(silo, signal.SIGKILL)

    @abstractmethod
    def kill_server(self) -> None: ...

    @abstractmethod
    def server_metrics(self) -> str: ...

    @abstractmethod
    def story(self) -> str:
        """For a person who reads why a journey has failed."""

    def metric(self, name: str, **labels: str) -> float:
        return Scrape(self.server_metrics()).value(name, **labels)

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        return wait_for(condition, what, PATIENCE)


def result_in(file: Path) -> Any:
    if not file.exists():
        return None
    if file.suffix == ".json":
        return json.loads(file.read_text())["steps"]
    return {name: array.tolist() for name, array in load_file(file).items()}


def fetch(url: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as answer:
        return str(answer.read().decode())
