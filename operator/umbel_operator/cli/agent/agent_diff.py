"""``umbel agent diff``: shows how a job's image differs from one that this silo has approved."""

import contextlib
import posixpath
from collections.abc import Iterator, Sequence
from typing import Any

import click

from umbel.common.contracts.script_command import as_it_runs
from umbel.errors import CliError
from umbel_operator.agent.audit.approved_images import ImageAnswer, digest_of, repository_of
from umbel_operator.agent.decisions.policy import allows_image
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.cli.agent.agent_approvals import describe_request
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.agent.earlier_images import (
    approval_of_same_image,
    approved_by,
    denied_image_lines,
    earlier_approval,
    same_denied_image_lines,
)
from umbel_operator.cli.agent.known_job import find_job
from umbel_operator.image_diff.image import Layer, read_image
from umbel_operator.image_diff.layer_reader import LayerReader, UnreviewableImageError
from umbel_operator.image_diff.reference import ImageReference
from umbel_operator.image_diff.registry import MissingFromRegistryError, Repository
from umbel_operator.image_diff.report import escaped, report
from umbel_operator.tunnel.password_guard import SharedNotes

ANNOUNCED_BYTES = 50 * 10**6  # a larger download takes long enough to need a word
COLORS = {"+": "green", "-": "red", "@": "cyan"}


@click.command("diff")
@click.argument("job")
@click.argument("paths", nargs=-1, metavar="[PATH]...")
@click.option("--against", default="", metavar="IMAGE", help="Compare with this image instead.")
@click.option("--all", "list_all", is_flag=True, help="Also list the files of added, removed and upgraded packages.")
@click.option("--plain-http", is_flag=True, help="Reach the registry without TLS.")
@silo_options
def diff_command(
    job: str, paths: tuple[str, ...], against: str, list_all: bool, plain_http: bool, **where: Any
) -> None:
    """Compare a job's image with the last approved image.

    Compares with the image from the same repository that this silo approved last. Both images are read from the
    registry with your podman or Docker login, and neither is run. The output lists the differences; it does not show
    that an image is safe. The command fails if container engines could unpack an image in different ways.

    JOB is the NAME that `pending` shows, the job's name, or NAMESPACE/JOB. PATH, such as /app, limits the comparison to
    those files.
    """
    state = AgentState.of(**where)
    known = find_job(job, state, shows_whole_request=False)
    request = known.request
    _refuse_unless_image_runs(request, state.site)
    if known.has_unseen_changes:
        click.echo("The request has changed since you last saw it. This is what it asks for now:\n")
        describe_request(request, state)
        click.echo()
    same = approval_of_same_image(request, known.answers)
    earlier = None if against else earlier_approval(request, known.answers)
    if same:
        _print([f"The job's image was {approved_by(same)}.", *_command_lines(same, request)])
        if earlier:
            _print(["So the following differences are not new."])
    _print(same_denied_image_lines(request, known.answers))
    denied = [] if same or against else denied_image_lines(request, known.answers)
    if not against and earlier is None:
        if same:
            return
        raise CliError("\n".join([_nothing_reviewed(request), *denied]))
    for line in denied:
        click.echo(line, err=True)
    within = [posixpath.normpath("/" + path.lstrip("/")) for path in paths]
    notes = FileStore(state.folder).proxy_notes()
    try:
        lines = _compare(request, earlier, against, within, proxy_notes=notes, list_all=list_all, plain_http=plain_http)
    except CliError as error:  # it can quote a path in the image
        raise CliError(escaped(str(error))) from None
    _print(lines)


def _refuse_unless_image_runs(request: ApprovalRequest, site: SiteFile) -> None:
    if site.local_code:
        folders = ", ".join(site.local_code)
        raise CliError(f"this silo does not run the job's image, but the code in: {folders}; review that code instead")
    # The hub has chosen the name, and must not choose to which host this command connects.
    if not allows_image(site, request.image):
        raise CliError(escaped(f"{request.image}: policy.images does not allow it, so it is not read"))


def _nothing_reviewed(request: ApprovalRequest) -> str:
    from umbel.images import base  # slow to import, and needed only here

    repository = repository_of(request.image)
    client_image = base.name_published() or base.name_beside(repository)
    return escaped(
        f"nothing has been reviewed: this silo has approved no image of {repository}. To see what the author has "
        f"added to Umbel's client image, pass --against {client_image}, and the path /app for the job's own files "
        "alone"
    )


def _compare(
    request: ApprovalRequest,
    earlier: ImageAnswer | None,
    against: str,
    within: Sequence[str],
    *,
    proxy_notes: SharedNotes,
    list_all: bool,
    plain_http: bool,
) -> list[str]:
    old_name = _parse(earlier.image if earlier else against)
    with (
        contextlib.closing(Repository(old_name, proxy_notes, plain_http=plain_http)) as old_repository,
        contextlib.closing(Repository(_parse(request.image), proxy_notes, plain_http=plain_http)) as new_repository,
    ):
        try:
            new = read_image(new_repository)
            old = read_image(old_repository)
            differences = report(old, new, LayerReader(_announce), within, list_all=list_all)
        except (MissingFromRegistryError, UnreviewableImageError) as error:
            if error.image == old_name:
                raise CliError(f"{error}; use --against to compare with another image") from None
            if isinstance(error, UnreviewableImageError):
                remedy = "do not approve the job, and ask its author to rebuild it with buildah, podman or Docker"
                raise CliError(f"{error}; {remedy}") from None
            raise
    lines = [f"old: {old.name} ({approved_by(earlier) if earlier else 'named by --against'})", f"new: {new.name}"]
    if not digest_of(request.image):
        lines.append("The job names its image by a tag. The silo may pull a different image from the one shown here.")
    return [*lines, *(_command_lines(earlier, request) if earlier else ()), *differences]


def _parse(name: str) -> ImageReference:
    try:
        return ImageReference.parse(name)
    except ValueError as error:
        raise CliError(escaped(f"{name}: {error}")) from None


def _command_lines(earlier: ImageAnswer, request: ApprovalRequest) -> Iterator[str]:
    if earlier.client not in ("", request.client):
        yield escaped(f"The job's command has changed: {as_it_runs(earlier.client)} -> {as_it_runs(request.client)}")


def _announce(layer: Layer) -> None:
    if layer.size > ANNOUNCED_BYTES:
        click.echo(f"umbel: reading a layer of {layer.size / 10**6:,.0f} MB", err=True)


def _print(lines: Sequence[str]) -> None:
    for line in lines:
        click.secho(line, fg=COLORS.get(line[:1]))
