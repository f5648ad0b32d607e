"""With ``--json``, standard output holds one valid JSON object, or after an error nothing."""

import json
import math
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from unit.operator.api_fake import Api
from unit.operator.hub.world import record, started

import umbel
from umbel.cli.main import run
from umbel.runner.directory import RunDirectory
from umbel.runner.local import write_results
from umbel.runner.supervisor import RunResult
from umbel.status.server import ServerStatus
from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.cli import following
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import ApiError, Kind, Kube, Object

SYNTHETIC = Path(__file__).parents[3] / "examples/synthetic"
CREATED = "2027-01-15T08:00:00Z"


class Hub(Api):
    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        super().__init__()
        self.access = SimpleNamespace(namespace="lab", server="https://hub.example.org")
        self.close = AsyncMock()
        self.read_log = Mock(side_effect=ApiError(404, "NotFound", "pod not found"))
        self.now = lambda: 1.8e9
        self._capsys = capsys

    def job(self, *conditions: Object, spec: Object | None = None, **status: Any) -> None:
        self.put("FederatedJob", "study", "lab", spec=spec or {}, status={"conditions": list(conditions), **status})

    def ask(self, *words: str) -> tuple[int, Any]:
        """Returns the exit code and the parsed standard output, or None if that is empty."""
        self._capsys.readouterr()
        code = run([*words, "--json"])
        printed = self._capsys.readouterr()
        assert printed.out or printed.err
        return code, json.loads(printed.out, parse_constant=pytest.fail) if printed.out else None


@pytest.fixture
def hub(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Hub:
    made = Hub(capsys)
    monkeypatch.setattr(Kube, "from_kubeconfig", lambda *_: made)
    return made


def condition(type_: str, reason: str, status: str = "True", message: str = "") -> Object:
    return {"type": type_, "status": status, "reason": reason, "message": message}


def evaluated(**values: float) -> list[Object]:
    return [{"name": name, "phase": "evaluate", "value": value} for name, value in values.items()]


def committed(number: int, **values: float) -> Object:
    return {"round": number, "attempt": 1, "outcome": "Committed", "metrics": evaluated(**values)}


@pytest.mark.parametrize(("command", "key"), [("status", "jobs"), ("silo list", "silos"), ("model list", "volumes")])
def test_an_empty_list(hub: Hub, command: str, key: str) -> None:
    assert hub.ask(*command.split()) == (0, {key: []})


@pytest.mark.parametrize("words", [("missing",), ("missing", "--wait"), ("no/run",), ("--wait",)])
def test_an_error_prints_nothing_to_standard_output(hub: Hub, words: tuple[str, ...]) -> None:
    assert hub.ask("status", *words) == (2, None)


@pytest.mark.parametrize(
    ("conditions", "code", "state"),
    [
        ([condition("Complete", "RoundsDone")], 0, "Complete"),
        ([condition("Failed", "Diverged")], 1, "Failed"),
        ([condition("Complete", "RoundsDone"), condition("OutputWritten", "Refused", "False", "403")], 1, "Complete"),
    ],
)
def test_only_a_wait_has_the_outcome_as_its_exit_code(
    hub: Hub, conditions: list[Object], code: int, state: str
) -> None:
    hub.job(*conditions)
    waited, job = hub.ask("status", "study", "--wait")
    assert (waited, job["state"], job["reason"]) == (code, state, conditions[0]["reason"])
    assert job["outputError"] == ("403" if len(conditions) == 2 else "")
    assert hub.ask("status", "study") == (0, job)
    assert hub.ask("status")[1]["jobs"][0]["state"] == state


def test_a_metric_of_an_earlier_model_does_not_pass_for_that_of_the_last(hub: Hub) -> None:
    history = [committed(1, loss=0.5, auc=0.9), committed(2, loss=math.nan)]
    hub.job(condition("Complete", "RoundsDone"), history=history, metrics=evaluated(loss=0.5, auc=0.9))
    assert hub.ask("status", "study")[1]["metrics"] == {"loss": None}
    hub.job(condition("Complete", "ServerExited"), history=history[:1])  # the operator has missed round 2
    assert hub.ask("status", "study")[1]["metrics"] == {}


@pytest.mark.parametrize("closing", [{}, {"test_auc": 0.75}])
def test_a_restored_model_has_the_metrics_of_its_round(
    hub: Hub, closing: dict[str, float], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    history = [record(1, evaluate={"loss": 1.0}), record(2, evaluate={"loss": 44.0})]
    history.append(record(3, restoredRound=1, evaluate=closing))
    local = new_run(tmp_path, outcome="Complete")
    local.server_state.mkdir(parents=True)
    local.history.write_text("".join(f"{json.dumps(entry)}\n" for entry in history))
    world = started()
    world.serve("Complete", rounds=3, history=history, metrics={"evaluate": {"loss": 44.0}})
    world.settle()
    hub.put("FederatedJob", "study", "lab", spec={}, status=world.status)
    for job in ("study", str(local.path)):
        assert hub.ask("status", job)[1]["metrics"] == {"loss": 1.0, **closing}
    assert run(["status", "study"]) == 0
    assert "the final model is that of round 1: loss 1" in capsys.readouterr().out


@pytest.mark.parametrize(("message", "codes"), [("", []), ("1 of 2 steps failed", ["ResultIncomplete"])])
def test_an_analysis_with_failed_steps_has_a_warning(hub: Hub, tmp_path: Path, message: str, codes: list[str]) -> None:
    hub.job(condition("Complete", "ProgramComplete", message=message))
    local = new_run(tmp_path, outcome="Complete", reason=f"ProgramComplete: {message}".strip(": "))
    for job in ("study", str(local.path)):
        assert [warning["code"] for warning in hub.ask("status", job)[1]["warnings"]] == codes
    assert hub.ask("status", "study", "--wait")[0] == (1 if codes else 0)


def new_run(folder: Path, **facts: Any) -> RunDirectory:
    made = RunDirectory.create(folder / "run", SYNTHETIC / "job.yaml", {})
    made.facts = replace(made.facts, **facts)
    made.save()
    return made


def test_a_local_runs_warnings_have_codes(hub: Hub, tmp_path: Path) -> None:
    local = new_run(tmp_path)
    status = ServerStatus(phase="Complete", warnings={"LossRose": "the loss rose"})
    write_results(local, RunResult("Complete", "AllRoundsCommitted", status))
    assert hub.ask("status", str(local.path))[1]["warnings"] == [{"code": "LossRose", "text": "the loss rose"}]


def test_the_reason_of_a_local_run_is_never_a_sentence(hub: Hub, tmp_path: Path) -> None:
    local = new_run(tmp_path, outcome="Failed", reason="the server could not start; see server.log")  # as of 0.10
    assert hub.ask("status", str(local.path))[1]["reason"] == ""
    write_results(local, RunResult("Misconfigured", "spec.app.client: is missing", None))
    assert hub.ask("status", str(local.path))[1]["reason"] == "ServerMisconfigured"


def test_a_job_that_only_evaluates_has_its_pooled_results(hub: Hub) -> None:
    spec = {"silos": [{"name": "north", "role": "Evaluate"}]}
    hub.job(condition("Complete", "Evaluated"), spec=spec, history=[committed(0)], metrics=evaluated(auc=0.8))
    assert hub.ask("status", "study")[1]["metrics"] == {"auc": 0.8}


def test_unknown_reasons_are_kept_and_a_malformed_value_is_a_warning(hub: Hub) -> None:
    silos = {"rows": [{"name": "north", "state": "Hibernating", "reason": "Winter"}]}
    hub.job(condition("Progressing", "WaitingForSpring"), silos=silos, round={"number": "many"}, season=4)
    _, job = hub.ask("status", "study")
    assert (job["state"], job["silos"][0]["state"], job["silos"][0]["reason"]) == (
        "WaitingForSpring",
        "Hibernating",
        "Winter",
    )
    assert [warning["code"] for warning in job["warnings"]] == ["MalformedStatus"]


def test_a_warning_in_the_message_of_a_complete_job_is_listed_and_a_remark_is_not(hub: Hub) -> None:
    hub.job(condition("Complete", "RoundsDone"), formatVersion=1, endWarnings=["ModelUnchanged", "ScriptResumed"])
    assert [warning["code"] for warning in hub.ask("status", "study")[1]["warnings"]] == ["ModelUnchanged"]


def test_silos_and_the_hub_list_all_warnings(hub: Hub) -> None:
    for number in range(12):
        status = {"conditions": [condition("Ready", "AgentSilent", "Unknown")], "datasets": ["ct"]}
        hub.put("Silo", f"s{number}", labels={"region": "eu"}, meta={"creationTimestamp": CREATED}, status=status)
    assert hub.ask("silo", "list")[1]["silos"][0] == {
        **{"name": "s0", "state": "Unknown", "reason": "AgentSilent", "since": CREATED, "backend": "", "version": ""},
        **{"datasets": ["ct"], "labels": {"region": "eu"}},
    }
    hub.put("Deployment", "operator", "umbel-system", labels=dict(HubSettings().operator_labels))
    _, summary = hub.ask("hub", "status")
    assert (summary["operator"]["alive"], summary["silos"]) == (False, {"Unknown": 12})
    assert [warning["code"] for warning in summary["warnings"]] == [
        "OperatorSilent",
        "BackupMissing",
        *["AgentSilent"] * 12,
    ]
    hub.put("ConfigMap", "umbel-backup", "umbel-system", data={"time": CREATED})
    assert hub.ask("hub", "status")[1]["backup"] == {"scheduled": True, "time": CREATED}


def test_a_volume_has_its_whole_uid_and_digest(hub: Hub) -> None:
    labels = {names.COMPONENT: "model", names.JOB: "study", names.JOB_UID: "0123456789"}
    model = {"round": 3, "digest": "sha256:" + "a" * 64, "path": "model"}
    meta = {"annotations": {names.MODEL: json.dumps(model)}}
    hub.put("PersistentVolumeClaim", "claim", "lab", labels=labels, meta=meta, spec={})
    (volume,) = hub.ask("model", "list")[1]["volumes"]
    assert [volume[key] for key in ("uid", "outcome", "round", "digest")] == [
        "0123456789",
        "Complete",
        3,
        model["digest"],
    ]


def test_a_local_run_has_the_same_keys_and_never_hides_a_job_of_its_name(
    hub: Hub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    folder = Path(shutil.copytree(SYNTHETIC, "job"))
    (folder / "job.yaml").write_text((SYNTHETIC / "job.yaml").read_text().replace("total: 100", "total: 2"))
    result = umbel.simulate(folder, out="study", quiet=True)
    hub.job(condition("Failed", "Diverged"))
    _, on_hub = hub.ask("status", "study")
    code, local = hub.ask("status", "./study")
    assert (on_hub["state"], local.keys()) == ("Failed", on_hub.keys())
    assert (code, local["state"], local["round"]) == (0, "Complete", 2)
    assert local["metrics"]["loss"] == result.history[-1]["loss"]
    assert hub.ask("status", "./study", "--wait") == (2, None)
    assert run(["status", "./study"]) == 0
    assert "Complete, 2 rounds" in capsys.readouterr().out


def test_a_namespace_without_a_hub_is_an_error(hub: Hub) -> None:
    hub.put("Deployment", "operator", "umbel-system", labels=dict(HubSettings().operator_labels))
    assert hub.ask("hub", "status", "-n", "typo") == (2, None)
    assert hub.ask("hub", "status")[0] == 0, "its operator has not started yet"


@pytest.mark.parametrize(("reason", "silo"), [("WaitingForApproval", "east"), ("WaitingForTurn", "")])
def test_a_job_that_waits_is_one_warning_of_the_hub(hub: Hub, reason: str, silo: str) -> None:
    hub.put("Lease", "umbel-operator", "umbel-system", spec={"renewTime": timestamp(hub.now())})
    rows = [{"name": "east", "state": "ApprovalPending"}, {"name": "north", "state": "Approved"}]
    unready = [condition(type_, reason, "False", "scaled to zero") for type_ in ("ServerReady", "SilosReady")]
    hub.job(condition("Progressing", reason, message="waits for east"), *unready, silos={"rows": rows})
    (warning,) = hub.ask("hub", "status")[1]["warnings"]
    assert (warning["code"], warning["silo"], warning["job"]) == (reason, silo, "lab/study")
    assert "east" in warning["text"]


@pytest.mark.parametrize(
    ("idle_seconds", "warned"),
    [(None, ["unseen"]), (5, []), (150, ["new", "seen", "unseen"])],
    ids=["without the permission", "operator works", "operator has stopped"],
)
def test_which_jobs_have_an_outdated_status(
    hub: Hub, idle_seconds: int | None, warned: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = ({"creationTimestamp": timestamp(hub.now() - age)} for age in (150, 5))
    hub.put("FederatedJob", "new", "lab", meta=new, spec={})
    for name, type_ in (("seen", "Progressing"), ("ended", "Complete")):
        hub.put("FederatedJob", name, "lab", meta=old, spec={}, status={"conditions": [condition(type_, "Training")]})
    hub.put("FederatedJob", "unseen", "lab", meta=old, spec={})
    if idle_seconds is None:
        monkeypatch.setattr(hub, "get", AsyncMock(side_effect=ApiError(403, "Forbidden", "leases is forbidden")))
    else:
        hub.put("Lease", "umbel-operator", "umbel-system", spec={"renewTime": timestamp(hub.now() - idle_seconds)})
    codes = {job["name"]: [warning["code"] for warning in job["warnings"]] for job in hub.ask("status")[1]["jobs"]}
    assert {name: found for name, found in codes.items() if found} == {name: ["StatusOutdated"] for name in warned}


def test_a_wait_says_whom_to_ask_about_a_job_without_a_status(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    hub.put("FederatedJob", "study", "lab", meta={"creationTimestamp": timestamp(hub.now() - 150)}, spec={})

    async def get(kind: Kind, name: str, namespace: str) -> Object | None:
        if kind.kind == "Lease":
            hub.job(condition("Complete", "RoundsDone"))  # for the next poll
            raise ApiError(403, "Forbidden", "leases is forbidden")
        return await Api.get(hub, kind, name, namespace)

    monkeypatch.setattr(hub, "get", get)
    monkeypatch.setattr(following, "POLL_SECONDS", 0)
    assert run(["status", "study", "--wait"]) == 0
    assert "`umbel hub status`" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("state", "number", "rounds"), [("Failed", 0, "None"), ("Failed", 3, ""), ("Progressing", 0, "")]
)
def test_no_silo_was_in_a_round_if_the_job_has_failed_before_the_first(
    hub: Hub, state: str, number: int, rounds: str
) -> None:
    silos = {"rows": [{"name": "east", "state": "Ended"}]}
    hub.job(condition(state, "ServerMisconfigured"), round={"number": number}, silos=silos)
    job = hub.ask("status", "study")[1]
    assert (job["round"], job["silos"][0]["rounds"], job["warnings"]) == (number, rounds, [])
