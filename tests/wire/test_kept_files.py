"""A site's own Python may have an older Umbel than its agent, and that one knows nothing of `keepFiles`."""

from pathlib import Path

import pytest

from .deployment import deployed, manifest
from .first_answers import first_answer

pytestmark = pytest.mark.process

SILOS = ["silo-1", "silo-2", "silo-3", "silo-4"]
FEATURES_OF_0_6 = [
    "half-precision",
    "encoded-models",
    "int8-tensors",
    "int4",
    "algorithms",
    "counts-participations",
    "initial-validation",
]


@pytest.mark.parametrize(("keeps_files", "answer"), [(False, "welcome"), (True, "refused")])
async def test_a_client_that_would_ignore_it_is_refused(keeps_files: bool, answer: str, tmp_path: Path) -> None:
    job = manifest(SILOS)
    job["spec"]["app"]["keepFiles"] = keeps_files
    with deployed(tmp_path, job, "grpcs") as server:
        assert await first_answer(server, server.credentials("silo-1"), FEATURES_OF_0_6) == answer
        assert await first_answer(server, server.credentials("silo-2")) == "welcome"
