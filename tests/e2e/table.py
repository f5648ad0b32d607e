"""The table of journeys. A journey is one tiny job that goes the user's way, from the manifest to the model file.

Every pair of values is in some journey, or is refused before round 1, or is impossible. To add a value, add it to its
axis: `test_table.py` then lists the pairs that are missing.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import pytest
from manifests import job_manifest

# Each value, with its title in the support matrix.
CODES = {
    "script": "script with `rounds`",
    "trainer": "trainer with `attach`",
    "client": "client",
    "analysis": "analysis",
}
BACKENDS = {
    "simulate": "`umbel simulate`",
    "run": "`umbel run`",
    "processes": "an agent with processes",
    "containers": "an agent with containers",
    "slurm": "an agent with Slurm",
    "pods": "pods, from `umbel build` and the charts",
}
JOBS = {
    "plain": "a plain job",
    "secure": "secure aggregation",
    "study": "`prepare`, with a test silo and results by silo",
    "int4": "Int4",
    "config": "values from `config`",
    "continued": "`continueFrom`, on a hub",
}
# In mid-round and while its agent is down, a silo denies the job or uninstalls. Later it approves the job again.
# With "unrecorded", it denies the job while its audit record is damaged.
WITHDRAWALS = ("denied", "uninstalled", "unrecorded")
# Each happens to the last of four silos.
EVENTS = (
    "none",
    "fails",
    "client-killed",
    "server-killed",
    "late",
    "deadline",
    "outage",
    "slow-validation",
    *WITHDRAWALS,
)

TABLE = """
analysis  simulate   plain      fails
trainer   simulate   secure     none
script    simulate   study      fails
script    simulate   int4       server-killed
client    simulate   config     deadline
client    run        plain      server-killed
client    run        secure     late
analysis  run        secure     deadline
client    run        study      client-killed
trainer   run        secure     client-killed
script    run        int4       none
script    run        int4       client-killed
trainer   run        config     fails
client    run        int4       outage
script    run        plain      slow-validation
client    run        secure     slow-validation
analysis  processes  plain      none
analysis  processes  plain      late
script    processes  secure     fails
client    processes  study      none
trainer   processes  study      server-killed
script    processes  int4       deadline
script    processes  config     late
trainer   processes  continued  client-killed
client    processes  continued  server-killed
script    processes  continued  late
script    processes  continued  deadline
analysis  processes  plain      outage
script    processes  secure     outage
trainer   processes  continued  outage
trainer   processes  config     slow-validation
client    processes  continued  slow-validation
analysis  processes  plain      denied
trainer   processes  continued  denied
client    processes  study      denied
analysis  processes  plain      uninstalled
trainer   processes  config     uninstalled
script    processes  continued  uninstalled
analysis  processes  plain      unrecorded
trainer   processes  continued  unrecorded
client    processes  study      unrecorded
script    containers config     unrecorded
script    containers secure     denied
client    containers int4       uninstalled
analysis  containers plain      late
script    containers secure     client-killed
client    containers study      fails
trainer   containers int4       none
script    containers config     deadline
script    containers continued  server-killed
client    containers plain      outage
script    containers plain      slow-validation
script    slurm      plain      client-killed
analysis  slurm      secure     client-killed
client    slurm      study      deadline
trainer   slurm      int4       late
script    slurm      config     server-killed
script    slurm      config     none
script    slurm      continued  fails
client    slurm      study      outage
script    slurm      study      slow-validation
client    slurm      int4       denied
script    slurm      study      uninstalled
client    slurm      secure     unrecorded
client    pods       int4       unrecorded
script    pods       config     denied
client    pods       secure     uninstalled
trainer   pods       plain      deadline
analysis  pods       secure     server-killed
script    pods       study      late
client    pods       int4       fails
script    pods       config     client-killed
script    pods       continued  none
script    pods       config     outage
client    pods       int4       slow-validation
"""
# With the field that the refusal names.
REFUSED = {
    ("analysis", "study"): "spec.app.client",  # a preparation needs a training to follow it
    ("analysis", "int4"): "spec.compression",
    ("analysis", "continued"): "spec.continueFrom",
    ("simulate", "continued"): "spec.continueFrom",
    ("run", "continued"): "spec.continueFrom",
}
IMPOSSIBLE = {
    **{(backend, event): "there is no agent" for backend in ("simulate", "run") for event in WITHDRAWALS},
    ("analysis", "config"): "an analysis has no code of the user's that could read a value",
    ("simulate", "client-killed"): "a virtual silo has no client process",
    ("simulate", "late"): "virtual time stands still while a silo starts",
    ("simulate", "outage"): "a virtual silo has no link",
    ("simulate", "slow-validation"): "virtual time stands still while a silo validates",
    ("analysis", "slow-validation"): "an analysis has no validation",
}

ROUNDS = 3
SILOS = ("east", "north", "south", "west")
SCRIPTS = {"script": "with_rounds.py", "trainer": "with_trainer.py"}
TRAINER_PACKAGES = ("keras", "jax", "scipy")
PRIVATE_SCRIPT = "with_private_trainer.py"  # its journey is in `private.py`
ANALYSIS = {"results": "Rounded", "columns": {"x": {}, "z": {}}, "steps": [{"glm": {"formula": "z ~ x"}}]}
IMAGE = "registry.example.org/journeys@sha256:" + "0" * 64
POLICY = {
    "approval": "Auto",
    "images": ["*"],
    "namespaces": ["*"],
    "jobs": ["*"],
    "clients": ["line_client:app", "validation:*", "umbel.analytics:app"],
    "scripts": [
        *(f"{script} {{data}} ? 0.?" for script in SCRIPTS.values()),
        "with_trainer.py {data} ? 0.? frozen",
        "with_lora.py {data} *",
        f"{PRIVATE_SCRIPT} {{data}}",
        "validation.py {data}",
    ],
    "privacy": {"allowResultsBySilo": True, "minCohort": 1, "minExamples": 1},
}
OFFER = {"columns": ["x", "z"], "allowRoundedResults": True}

Object = dict[str, Any]


class Journey(NamedTuple):
    code: str
    backend: str
    job: str
    event: str

    def __str__(self) -> str:
        return "-".join(self)

    def manifests(self, silos: Sequence[str] = SILOS) -> list[Object]:
        """Returns its job, after the one that it continues, if any."""
        whole = self.uninterrupted(silos)
        if self.job != "continued":
            return [whole]
        name = f"{self.code}-first-{self.event}"
        whole["spec"]["continueFrom"] = name
        return [job_manifest(name, self._spec(silos, rounds=1)), whole]

    def uninterrupted(self, silos: Sequence[str]) -> Object:
        return job_manifest(f"{self.code}-{self.job}-{self.event}", self._spec(silos, ROUNDS))

    def reference(self, silos: Sequence[str]) -> Object:
        """Returns the job whose simulation gives the expected result.

        It omits the timeouts and quorums that only stage an event, so journeys with different events can share it.
        """
        spec = self._spec(silos, ROUNDS)
        spec["app"].pop("keepFiles", None)
        spec.pop("preflight", None)
        if not self.lacks_a_silo:
            spec["rounds"] = {name: value for name, value in spec["rounds"].items() if name == "total"}
        if self.event == "slow-validation":
            del spec["evaluation"]
        return job_manifest("reference", spec)

    def _spec(self, silos: Sequence[str], rounds: int) -> Object:
        spec: Object = {"app": {}, "rounds": {}, "silos": [{"name": silo, "dataset": silo} for silo in silos]}
        self._add_code(spec, rounds)
        self._add_job(spec)
        self._add_event(spec)
        if self.keeps_files:
            spec["app"]["keepFiles"] = True
        if self.evaluates_initial:
            spec["evaluation"] = {"initial": True}
        return spec

    def _add_code(self, spec: Object, rounds: int) -> None:
        if self.code == "analysis":
            spec["analysis"] = ANALYSIS
        elif self.code == "client":
            spec["app"] = {"client": "line_client:app"}
            spec["rounds"]["total"] = rounds
        else:
            rate = "{rate}" if self.job == "config" else "0.1"
            spec["app"] = {"script": SCRIPTS[self.code], "args": ["{data}", str(rounds), rate], "sample": "sample"}
            if self.keeps_frozen:
                spec["app"]["args"].append("frozen")

    def _add_job(self, spec: Object) -> None:
        if self.job == "secure":
            spec["privacy"] = {"secureAggregation": "Everyone" if self.code == "analysis" else "Quorum"}
        elif self.job == "study":
            spec |= {"prepare": {"scaling": True}, "data": {"features": ["x"]}, "results": {"bySilo": True}}
            spec["silos"][-1 if self.event in ("fails", "late") else 0]["role"] = "Evaluate"
        elif self.job == "int4":
            spec["compression"] = {"updates": "Int4", "model": "Int4"}
        elif self.job == "config":
            spec["app"]["config"] = {"rate": 0.2}
            for silo in spec["silos"][2:]:
                silo["config"] = {"rate": 0.3}

    def _add_event(self, spec: Object) -> None:
        rounds = spec["rounds"]
        if self.event != "none":  # the preflight would meet what is staged for round 1
            spec["preflight"] = False
        if self.event == "deadline":
            seconds = 10 if self.code == "analysis" else 3  # the program's own imports count too
            rounds |= {"timeoutSeconds": seconds, "maxConsecutiveAbandoned": 50}
        if self.code == "analysis":  # which always needs every silo
            return
        if self.event == "deadline":
            rounds["partialUpdates"] = "Refuse"  # where a real silo stops depends on its speed
        if self.event == "late" and self.backend != "run":  # there, a gatherSeconds that is given is the whole wait
            rounds["gatherSeconds"] = 0
        if self.event == "slow-validation":
            spec["evaluation"] = {"timeoutSeconds": 3}
        if self.lacks_a_silo:  # with a quorum, a job goes on without a failing silo
            rounds["quorum"] = 3
        # After the last two events, a round has every silo although its quorum does not need them all.
        if self.event not in ("none", "late", "outage", "slow-validation") and not self.lacks_a_silo:
            rounds["quorum"] = sum("role" not in silo for silo in spec["silos"])

    @property
    def evaluates_initial(self) -> bool:
        return self.code in ("client", "trainer") and self.event in ("none", "server-killed")

    @property
    def keeps_files(self) -> bool:
        """These journeys have each kind of training code, each backend, and clients that are killed."""
        trains = self.code != "analysis" and self.job != "continued"
        return trains and self.event in ("none", "client-killed", "slow-validation")

    @property
    def keeps_frozen(self) -> bool:
        """These journeys have a frozen layer and ``send_frozen=False``. They cover each backend, and continued jobs."""
        return self.code == "trainer" and self.job != "config"

    @property
    def approves_in_site_file(self) -> bool:
        """In these journeys the last silo uses `policy.approvedRequests`. They include each backend with an agent."""
        return self.backend not in ("simulate", "run") and self.event == "none"

    @property
    def is_pruned(self) -> bool:
        """These journeys end with `agent prune --include-newest`. They include each backend with an agent."""
        has_agent = self.backend not in ("simulate", "run")
        return has_agent and (self.code, self.job) == ("script", "config") and self.event not in WITHDRAWALS

    @property
    def lacks_a_silo(self) -> bool:
        """A real silo misses one deadline, after which the round is repeated. A virtual one is always too slow."""
        return self.event == "fails" or (self.backend, self.event) == ("simulate", "deadline")


JOURNEYS = [Journey(*line.split()) for line in TABLE.strip().splitlines()]
IN_CI = Journey("script", "processes", "secure", "fails")


def through(backend: str) -> pytest.MarkDecorator:
    """Parametrizes a test with the journeys of a backend."""
    cases = []
    for journey in JOURNEYS:
        marks = [pytest.mark.frameworks] if journey.code == "trainer" else []
        if journey == IN_CI:
            marks.append(pytest.mark.essential)
        if journey.backend == backend:
            cases.append(pytest.param(journey, id=str(journey), marks=marks))
    return pytest.mark.parametrize("journey", cases)
