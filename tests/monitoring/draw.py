"""Draws the previews of docs/hub/monitoring.md, from the healthy jobs that the tests play: `make pictures`."""

import sys
import tempfile
from pathlib import Path

from . import conftest as _paths  # noqa: F401  # isort: skip

from process.harness import processes

from umbel_monitoring import preview
from umbel_monitoring.queries import Source

from . import healthy
from . import hub_without_kubelet as hubs
from . import prometheus as prometheuses
from .course import from_the_chart

VARIABLES = {"namespace": "default", "job": "classifier", "agent": "agent", "__rate_interval": "8s"}
ROUND_SECONDS = 2.0


def draw(folder: Path, pictures: Path) -> None:
    with (
        prometheuses.running(folder / "prometheus", from_the_chart({}, folder)) as prometheus,
        processes() as started,
        hubs.running(folder / "hub", started, healthy.PLAYED) as hub,
    ):
        hub.start_operator()
        hub.agents(*healthy.PLAYED)
        prometheus.target("operator", hub.plain)
        moments = healthy.play(hub, prometheus, folder, ROUND_SECONDS)
        preview.write(Source(prometheus.url, moments.start, moments.running, 2.0, VARIABLES), pictures)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        draw(Path(temporary), Path(sys.argv[1]))
