"""A client and an agent of 0.2.0 refuse the privacy settings that they do not know, rather than ignore them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from umbel.job import parse, resolve
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate
from umbel.privacy.terms import JobTerms, PrivacyFile

from .releases import taken_from

SETTINGS = {"known": {}, "persons": {"unit": "Person"}, "tight": {"accounting": "PLD"}}
# Prints the files that the release takes: those of `umbel client --privacy`, and the terms that an agent gets.
READER = """
import sys
from pathlib import Path

from umbel.client import privacy_file
from umbel.errors import UmbelError
from umbel_operator.agent.privacy import terms

for path in sorted(Path(sys.argv[1]).iterdir()):
    try:
        terms.read(path.read_text()) if path.suffix == ".terms" else privacy_file.read(path)
    except (UmbelError, ValueError):
        continue
    print(path.name)
"""


def test_only_the_settings_of_that_release_are_taken(tmp_path: Path) -> None:
    (files := tmp_path / "files").mkdir()
    for name, setting in SETTINGS.items():
        noise = {"unit": "Example", "epsilon": 1, "delta": 0.001, "clip": 1} | setting
        silos = [{"name": silo, "dataset": "d"} for silo in "abc"]
        spec = {"app": {"client": "client:app"}, "privacy": {"differentialPrivacy": noise}, "silos": silos}
        job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "job"}, "spec": spec}
        terms = JobTerms.of(resolve(migrate(parse(job), DEFAULTS_OF_0_10)))
        (files / f"{name}.yaml").write_text(json.dumps(job))
        (files / f"{name}.terms").write_text(terms.text)
        (files / f"{name}.json").write_text(PrivacyFile(terms).text)
        (files / f"{name}-declared-loss.json").write_text(PrivacyFile(terms, declared_loss=True).text)
    old = os.pathsep.join(str(taken_from(Path("7df7c50"), part, tmp_path)) for part in ("runtime", "operator"))
    taken = subprocess.check_output([sys.executable, "-c", READER, files], env={**os.environ, "PYTHONPATH": old})
    assert taken.decode().split() == ["known.json", "known.terms", "known.yaml"]
