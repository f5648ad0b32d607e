"""The images that a person in this silo has approved or denied. Pure."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass

from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.values.answers import SITE_FILE, Answers
from umbel_operator.agent.values.request import ApprovalRequest


@dataclass(frozen=True, slots=True)
class ImageAnswer:
    """A person's answer to a job with this image.

    Attributes:
        client: What the job ran in the image, if known.
        at: The time of the answer, in RFC 3339 format.
    """

    image: str
    client: str
    verdict: str
    by: str
    at: str


def recorded_answers(entries: Iterable[Entry]) -> Iterator[ImageAnswer]:
    """Yields the answers in an audit record. An answer counts only for the request that the person has seen.

    An approval in the site file has the time at which the agent first applied it. It no longer counts if its entry was
    removed before the job had ended.
    """
    in_site_file: dict[str, ImageAnswer] = {}  # by the request's fingerprint
    for entry in entries:
        answer = entry.get("answer")
        # The entry of an answer has the image that was answered. That of a changed request has the earlier answer too.
        if not answer or "image" not in entry or entry.get("fingerprint") not in (None, answer["fingerprint"]):
            in_site_file.pop(entry.get("fingerprint", ""), None)
            continue
        at = answer["at"] or entry.get("time", "")
        found = ImageAnswer(entry["image"], entry.get("client", ""), answer["verdict"], answer["by"], at)
        if found.by == SITE_FILE:
            in_site_file.setdefault(answer["fingerprint"], found)
        else:
            in_site_file.pop(answer["fingerprint"], None)
            yield found
    yield from in_site_file.values()


def current_answers(requests: Mapping[str, ApprovalRequest], answers: Answers) -> Iterator[ImageAnswer]:
    """Yields the answers to requests that still exist. The audit record may not have them yet."""
    for name, answer in answers.items():
        request = requests.get(name)
        if request is not None and request.fingerprint == answer.fingerprint:
            yield ImageAnswer(request.image, request.client, answer.verdict, answer.by, answer.at)


def approved_beside(image: str, answers: Iterable[ImageAnswer]) -> list[ImageAnswer]:
    """Returns the approvals that still hold for images of the same repository, the latest first."""
    return [answer for answer in answered_beside(image, answers) if answer.verdict == "Approved"]


def find_denial(image: str, answers: Iterable[ImageAnswer]) -> ImageAnswer | None:
    """Returns the last answer to this very image, under any repository's name, if that was a denial."""
    digest = digest_of(image)
    same = sorted((answer for answer in answers if digest_of(answer.image) == digest), key=lambda answer: answer.at)
    return same[-1] if digest and same and same[-1].verdict == "Denied" else None


def answered_beside(image: str, answers: Iterable[ImageAnswer]) -> list[ImageAnswer]:
    """Returns the last answer to each image of the same repository, the latest first.

    An image that was named only by a tag is left out, since nobody knows any more what it had then.
    """
    repository = repository_of(image)
    latest: dict[str, ImageAnswer] = {}
    for answer in sorted(answers, key=lambda answer: answer.at):
        if digest_of(answer.image) and repository_of(answer.image) == repository:
            latest.pop(digest_of(answer.image), None)
            latest[digest_of(answer.image)] = answer
    return list(reversed(latest.values()))


def repository_of(image: str) -> str:
    return re.sub(r":[^/]*$", "", image.partition("@")[0])


def digest_of(image: str) -> str:
    return image.partition("@")[2]


def answers_text(answers: Sequence[ImageAnswer]) -> str:
    return json.dumps([asdict(answer) for answer in answers]) if answers else ""


def read_image_answers(text: str) -> list[ImageAnswer]:
    """A text that cannot be read has no answers, so that no image counts as approved."""
    try:
        return [ImageAnswer(**fields) for fields in json.loads(text or "[]")]
    except ValueError, TypeError:
        return []
