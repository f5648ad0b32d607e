"""The name of an image, read as podman and Docker read it. Pure."""

import re
from dataclasses import dataclass

from oras import defaults

DOCKER_HUB: str = defaults.registry.index_name  # the registry of a name that has none
DOCKER_HUB_HOST: str = defaults.registry.default_v2_registry["host"]
DIGEST = r"sha256:[0-9a-f]{64}"
_COMPONENT = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_NAME = re.compile(
    r"(?:(?P<registry>(?:[A-Za-z0-9-]+(?:\.[A-Za-z0-9-]+)+|localhost|\[[0-9A-Fa-f:]+\])(?::\d+)?|[A-Za-z0-9-]+:\d+)/)?"
    rf"(?P<path>{_COMPONENT}(?:/{_COMPONENT})*)(?::(?P<tag>\w[\w.-]{{0,127}}))?(?:@(?P<digest>{DIGEST}))?",
    re.ASCII,
)


@dataclass(frozen=True, slots=True)
class ImageReference:
    """An image in a registry. ``digest`` is "" if only a tag names it."""

    registry: str
    path: str
    tag: str
    digest: str

    @classmethod
    def parse(cls, name: str) -> ImageReference:
        """Splits an image name into its parts, and fills in the default registry and tag.

        Raises:
            ValueError: If ``name`` is not the name of an image.
        """
        match = _NAME.fullmatch(name)
        if match is None:
            raise ValueError("is not a valid image reference; use the form REGISTRY/NAME:TAG or REGISTRY/NAME@sha256:…")
        registry = match["registry"] or DOCKER_HUB
        path = match["path"]
        if registry == DOCKER_HUB and "/" not in path:
            path = f"library/{path}"
        return cls(registry, path, match["tag"] or "latest", match["digest"] or "")

    @property
    def repository(self) -> str:
        return f"{self.registry}/{self.path}"

    def __str__(self) -> str:
        return f"{self.repository}@{self.digest}" if self.digest else f"{self.repository}:{self.tag}"
