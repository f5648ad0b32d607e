"""Sets ``spec.app.image`` in a manifest's text. Its comments and layout stay as they are."""

from pathlib import Path

import yaml

from umbel.errors import CliError
from umbel.manifest import document
from umbel.manifest.errors import JobError

NAME = "the manifest"


def read_with_image(manifest: Path, image: str) -> bytes:
    """Returns the content of a manifest's file as UTF-8, with ``spec.app.image`` set. Raises CliError, JobError."""
    return with_image(document.read_source(manifest, "specify the manifest of a FederatedJob"), image).encode()


def with_image(text: str, image: str) -> str:
    """Returns the text of a valid manifest with ``spec.app.image`` set to ``image``.

    Raises:
        CliError: If the edit would change anything else, as with some YAML aliases.
    """
    try:
        wanted = _content(text)
        edited = _edited(text, f'"{image}"')
        wanted["spec"]["app"]["image"] = image
        if _content(edited) == wanted:
            return edited
    except KeyError, JobError:
        pass
    raise CliError(f"spec.app.image: cannot be edited in this manifest; set it yourself to {image}")


def _content(text: str) -> dict[str, dict[str, dict[str, object]]]:
    return dict(document.parse(NAME, text))


def _edited(text: str, value: str) -> str:
    root = document.compose(NAME, text)
    app = _fields(_fields(root)["spec"])["app"]
    old = _fields(app).get("image")
    if old is not None:
        start = old.start_mark.index
        end = old.end_mark.index
        return f"{text[:start]}{' ' if start == end else ''}{value}{text[end:]}"
    first = app.value[0][0].start_mark
    newline = "\r\n" if "\r\n" in text else "\n"
    entry = f'"image": {value}, ' if app.flow_style else f"image: {value}{newline}{' ' * first.column}"
    return f"{text[: first.index]}{entry}{text[first.index :]}"


def _fields(mapping: yaml.MappingNode) -> dict[str, yaml.MappingNode]:
    return {key.value: value for key, value in mapping.value}
