"""Finds the image that this silo has approved or denied before a job's, for `pending`, `show` and `diff`."""

import shlex
from collections.abc import Iterable, Sequence

from umbel_operator.agent.audit import approved_images
from umbel_operator.agent.audit.approved_images import ImageAnswer, digest_of
from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.printable import printable
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.cli.agent.stored_approvals import StoredApprovals


def known_answers(recorded: Sequence[Entry] | None, stores: Iterable[StoredApprovals]) -> list[ImageAnswer]:
    """Returns this silo's past and current answers to requests for images.

    Args:
        recorded: The audit record, or None if this user may not read it. The agent's list of approved images is then
            used instead.
    """
    answers = list(approved_images.recorded_answers(recorded or ()))
    for stored in stores:
        if recorded is None:
            answers += approved_images.read_image_answers(stored.documents.approved_images)
        answers += approved_images.current_answers(stored.requests, stored.answers)
    return answers


def earlier_approval(request: ApprovalRequest, answers: Iterable[ImageAnswer]) -> ImageAnswer | None:
    """Returns the last approval of another image from the job's repository."""
    approved = approved_images.approved_beside(request.image, answers)
    return next((answer for answer in approved if digest_of(answer.image) != digest_of(request.image)), None)


def approval_of_same_image(request: ApprovalRequest, answers: Iterable[ImageAnswer]) -> ImageAnswer | None:
    approved = approved_images.approved_beside(request.image, answers)
    return next((answer for answer in approved if digest_of(answer.image) == digest_of(request.image)), None)


def same_denied_image_lines(request: ApprovalRequest, answers: Iterable[ImageAnswer]) -> list[str]:
    """Says so if the last answer to the request's own image was a denial."""
    denial = approved_images.find_denial(request.image, answers)
    return [printable(f"This is the same image that was denied by {denial.by} at {denial.at}.")] if denial else []


def approved_by(answer: ImageAnswer) -> str:
    return printable(f"approved by {answer.by} at {answer.at}")


def denied_image_lines(request: ApprovalRequest, answers: Iterable[ImageAnswer]) -> list[str]:
    """Offers a comparison with the repository's last reviewed image, if that image was denied.

    It is never the default, because the comparison hides all that the two images share, which nobody has approved.
    """
    last = next(iter(approved_images.answered_beside(request.image, answers)), None)
    if last is None or last.verdict != "Denied" or digest_of(last.image) == digest_of(request.image):
        return []
    command = shlex.join(["umbel", "agent", "diff", request.name, "--against", last.image])
    return [
        printable(f"Another image of this repository was denied by {last.by} at {last.at}."),
        printable(f"`{command}` shows only what has changed since."),
    ]


def review_lines(request: ApprovalRequest, answers: Sequence[ImageAnswer], site: SiteFile) -> list[str]:
    """Says what this silo has already reviewed of the job's repository. A site that runs no image gets no line."""
    if site.local_code:
        return []
    lines = same_denied_image_lines(request, answers)
    if not lines and (same := approval_of_same_image(request, answers)):
        return [f"This image was {approved_by(same)}."]
    if earlier := earlier_approval(request, answers):
        command = f"umbel agent diff {request.name}"
        lines += [f"Another image of this repository was {approved_by(earlier)}.", f"`{command}` shows what differs."]
    return [*lines, *denied_image_lines(request, answers)]
