"""The commands ``umbel agent pending``, ``approve`` and ``deny``, with which the silo's administrator answers
requests."""

from __future__ import annotations

import datetime
from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import Path
from typing import Any, TypeVar

import click

from umbel.errors import CliError
from umbel_operator.agent.approvals.answers import (
    Answers,
    Verdict,
    answered,
    answers_text,
    approval_state,
    read_answers,
)
from umbel_operator.agent.approvals.details import details
from umbel_operator.agent.approvals.request import ApprovalRequest, read_requests
from umbel_operator.agent.approvals.shown import ShownRequests
from umbel_operator.agent.approvals.spending import spending
from umbel_operator.agent.approvals.store import ApprovalStore, FolderStore, stores_of
from umbel_operator.cli.at_silo.agent_audit import refuse_if_damaged, user_name
from umbel_operator.cli.at_silo.agent_privacy import read_grants
from umbel_operator.cli.at_silo.agent_state import AgentState, SiloNamespace, silo_options
from umbel_operator.cli.table import show

TRIES = 5
Result = TypeVar("Result")


@click.command("pending")
@click.option("--all", "everything", is_flag=True, help="Also list requests that were answered.")
@silo_options
def pending(everything: bool, **where: Any) -> None:
    """List the requests that wait for your approval."""

    state = AgentState.of(**where)
    known = stored_requests(state)
    shown = [
        (request, answers)
        for request, answers in known
        if everything or approval_state(request, answers) in ("Waiting", "Changed")
    ]
    head = ["NAME", "NAMESPACE", "JOB", "IMAGE", "CLIENT", "DATASET", "RESOURCES", "SECONDS", "MINCOHORT"]
    show([[*head, "MINEXAMPLES", "STATUS"], *(_row(request, answers) for request, answers in shown)])
    for request, _ in shown:
        of_site = [*spending_lines(request, state), *_mapping_lines(request, state)]
        if lines := [*of_site, *details(request, [other for other, _ in known])]:
            click.echo("\n  ".join([f"\n{request.name}:", *lines]))
    try:
        ShownRequests(state.folder).show(request for request, _ in shown)
    except OSError as error:
        words = f"what was shown cannot be recorded ({error.strerror}): `approve` will not notice when it is changed"
        click.echo(f"umbel: {words}", err=True)


@click.command("approve")
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--digest", metavar="SHA256", help="Approve only the request with this digest, which `show` prints.")
@silo_options
def approve(names: tuple[str, ...], digest: str | None, **where: Any) -> None:
    """Approve requests as `pending` has shown them to you. A request that changes later has to be approved again."""
    state = AgentState.of(**where)
    if state.site.policy.approval == "Manual":
        state.run(refuse_if_damaged)
    _answer(names, "Approved", "", state, digest)


@click.command("deny")
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--note", default="", help="Your reason. It stays in the silo.")
@silo_options
def deny(names: tuple[str, ...], note: str, **where: Any) -> None:
    """Refuse requests, or withdraw approvals. Running clients are stopped."""
    _answer(names, "Denied", note, AgentState.of(**where))


def stored_requests(state: AgentState) -> list[tuple[ApprovalRequest, Answers]]:
    """Returns each request with the answers of its store. Raises CliError."""

    async def work(stores: Sequence[ApprovalStore]) -> list[tuple[ApprovalRequest, Answers]]:
        documents = [await store.read() for store in stores]
        return [(one, _answers(found.answers)) for found in documents for one in _requests(found.requests).values()]

    return _with_approvals(work, state)


def spending_lines(request: ApprovalRequest, state: AgentState) -> list[str]:
    """Returns the lines about the job's cost. The ledgers are read only for a dataset with a budget, because whoever
    approves jobs may lack permission to read them."""
    if (dataset := state.site.datasets.get(request.dataset)) is None or dataset.budget is None:
        return []
    try:
        line = spending(request, state.site, read_grants(state))
    except CliError as error:
        line = f"What it takes from the budget of {request.dataset} is not known: {error}"
    return [line] if line else []


def _mapping_lines(request: ApprovalRequest, state: AgentState) -> list[str]:
    if (dataset := state.site.datasets.get(request.dataset)) is None or dataset.table is None:
        return []
    return [f"This silo maps the column {line}." for line in dataset.table.mappings()]


def _answer(names: tuple[str, ...], verdict: Verdict, note: str, state: AgentState, digest: str | None = None) -> None:
    moment = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    by, seen = user_name(), ShownRequests(state.folder)

    async def answer(store: ApprovalStore, asked: Collection[str]) -> dict[str, ApprovalRequest]:
        for _ in range(TRIES):
            found = await store.read()
            requests, answers = _requests(found.requests), _answers(found.answers)
            for name in asked:
                if name not in requests:
                    raise CliError(f"{name}: no such request; `umbel agent pending --all` lists them")
                if digest is not None and requests[name].fingerprint != digest:
                    raise CliError(f"{name}: has another digest; `umbel agent show` says what it asks for now")
                if verdict == "Approved" and digest is None and seen.changed(requests[name]):
                    words = "was changed after `umbel agent pending` had shown it; look again, and approve what you see"
                    raise CliError(f"{name}: {words}")
                answers = answered(answers, requests, name, verdict, by, moment, note)
            if await store.write_answers(answers_text(answers), found.answers):
                return requests
        raise CliError("somebody else is answering at the same time; look again, and repeat the command")

    async def work(stores: Sequence[ApprovalStore]) -> dict[str, ApprovalRequest]:
        """Each hub's agent has its own store. A name that is in none of them goes to the first, which refuses it."""
        where_found = dict.fromkeys(names, stores[0])
        for store in stores[1:]:
            known = _requests((await store.read()).requests)
            where_found.update({name: store for name in names if name in known})
        requests: dict[str, ApprovalRequest] = {}
        for store in stores:
            if asked := [name for name in names if where_found[name] is store]:
                requests |= await answer(store, asked)
        return requests

    requests = _with_approvals(work, state)
    for name in names:
        request = requests[name]
        what = f"{request.namespace}/{request.job}, {request.image}, {request.code}, {request.amounts()}"
        click.echo(f"{verdict.lower()} {name}: {what}")


def _with_approvals(work: Callable[[Sequence[ApprovalStore]], Awaitable[Result]], state: AgentState) -> Result:
    if state.site.policy.approval == "Auto":
        raise CliError("policy.approval: is Auto, so that nobody is asked; write Manual to be asked")

    async def run(silo: str, place: Path | SiloNamespace) -> Result:
        if isinstance(place, Path):
            return await work([FolderStore(_agents_folder(place))])
        stores = await stores_of(*place, silo)
        if not (await stores[0].read()).requests:
            remedy = "if its agent runs elsewhere, give --namespace or --backend"
            click.echo(f"umbel: silo {silo} has stored no requests in namespace {place.name}; {remedy}", err=True)
        return await work(stores)

    return state.run(run)


def _agents_folder(folder: Path) -> Path:
    """Raises CliError if no agent has used the folder."""
    folder = folder.expanduser()
    if not any((folder / name).exists() for name in ("agent.lock", "approvals")):
        words = "no agent has run there; start the silo's agent, or name its state directory"
        raise CliError(f"--state-dir {folder}: {words}")
    return folder


def _row(request: ApprovalRequest, answers: Answers) -> list[Any]:
    thresholds = [request.privacy.get(name, "") for name in ("minCohort", "minExamples")]
    own = [request.name, request.namespace, request.job, request.image, request.code, request.dataset]
    return [*own, request.amounts(), request.deadline, *thresholds, approval_state(request, answers)]


def _requests(text: str) -> dict[str, ApprovalRequest]:
    try:
        return read_requests(text)
    except ValueError as error:
        raise CliError(f"the agent's requests cannot be read: {error}; is the agent of another version?") from None


def _answers(text: str) -> Answers:
    try:
        return read_answers(text)
    except ValueError as error:
        place = "approvals/answers.json in the state directory, or all of the silo's ConfigMaps umbel-answers-…"
        raise CliError(f"the answers given so far cannot be read: {error}; remove {place}, and answer again") from None
