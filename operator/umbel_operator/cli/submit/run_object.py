"""The object that `SubmittedJob.wait` returns. It imports the whole Python API, which `umbel submit` does not need."""

from dataclasses import dataclass

from umbel.api import Run
from umbel.report import notebook


@dataclass(frozen=True)
class HubRun(Run):
    """The result of a job on a hub. A notebook displays the hub's report, since the silos' files are not here."""

    def _repr_html_(self) -> str:
        return notebook.embedded(self.report.read_text("utf-8")) if self.report.exists() else ""
