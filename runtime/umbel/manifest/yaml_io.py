"""Reads and writes YAML nearly as `kubectl` does, so that a manifest has the same meaning everywhere.

1e6 is a number, 10:30 is a string, and a key that is given twice is an error. `stored` finds the remaining differences.
"""

import re
from typing import Any

import yaml
from yaml.composer import ComposerError
from yaml.constructor import ConstructorError

from umbel.errors import UmbelError

MERGE = "tag:yaml.org,2002:merge"  # of the key <<
MAX_BYTES = 1 << 20  # about the largest object that Kubernetes stores
MAX_KUBECONFIG_BYTES = 16 << 20  # each cluster brings several kilobytes of certificates
MAX_DEPTH = 64


class LimitError(yaml.MarkedYAMLError, UmbelError):
    """The error for a document that is too large or too deep. Its ``note`` is the remedy."""


class BoundedLoader(yaml.SafeLoader):
    """A safe loader of YAML 1.1 that limits the size and depth of a document, with all its aliases written out.

    An alias costs the parser nothing, but code that prints or copies the result expands it.
    """

    max_bytes = MAX_BYTES

    def __init__(self, text: str) -> None:
        if len(text) > self.max_bytes:
            raise LimitError(problem=f"is larger than {self.max_bytes >> 20} MiB", note="shorten it")
        super().__init__(text)
        self._size = 0  # of the document so far: its scalars' characters, and one separator for each node
        self._level = 0  # of the current node
        self._deepest = 0  # level within the current node
        self._extents: dict[yaml.Node, tuple[int, int]] = {}  # the size and height of each anchored node

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        event = self.peek_event()  # type: ignore[no-untyped-call]
        mark: yaml.Mark = event.start_mark
        if isinstance(event, yaml.AliasEvent):
            node = super().compose_node(parent, index)
            if node not in self._extents:
                fault = f"&{event.anchor} contains itself"
                raise LimitError(None, None, fault, mark, "write it out without a YAML alias")
            self._count(*self._extents[node], mark)
            return node
        self.anchors.pop(event.anchor, None)  # as for kubectl, a name can be used again, and the latest anchor counts
        size_before, deepest_before = self._size, self._deepest
        self._deepest = 0
        self._count(1 + len(getattr(event, "value", "")), 1, mark)
        self._level += 1
        node = super().compose_node(parent, index)
        self._level -= 1
        if event.anchor is not None:
            self._extents[node] = (self._size - size_before, self._deepest - self._level)
        self._deepest = max(self._deepest, deepest_before)
        return node

    def _count(self, size: int, height: int, mark: yaml.Mark) -> None:
        self._size += size
        self._deepest = max(self._deepest, self._level + height)
        if self._deepest > MAX_DEPTH:
            raise LimitError(None, None, "is nested too deeply", mark, f"keep it to {MAX_DEPTH} levels")
        if self._size > self.max_bytes:
            fault = f"is larger than {self.max_bytes >> 20} MiB with its aliases written out"
            raise LimitError(None, None, fault, mark, "use fewer aliases")

    def get_single_node(self) -> yaml.Node | None:
        """Skips empty documents, such as the one after a last `---`, as kubectl does."""
        found = None
        while self.check_node():
            begins = self.peek_event().start_mark  # type: ignore[no-untyped-call]
            node = self.get_node()
            if isinstance(node, yaml.ScalarNode) and not node.value and node.style is None:
                continue
            if found is not None:
                raise ComposerError("expected a single document", found.start_mark, "but found another", begins)
            found = node
        return found


class KubeconfigLoader(BoundedLoader):
    max_bytes = MAX_KUBECONFIG_BYTES


class UniqueKeyLoader(BoundedLoader):
    """A safe loader that refuses a key given twice. Otherwise the second value would replace the first unnoticed."""

    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        """Checks the keys as they are written, before `<<` adds those that the mapping overrides."""
        node = super().compose_mapping_node(anchor)
        seen: set[str] = set()
        for key in (key for key, _ in node.value if isinstance(key, yaml.ScalarNode)):
            if key.value in seen:
                raise ComposerError(None, None, f"the key {key.value} is specified twice", key.start_mark)
            seen.add(key.value)
        return node

    def flatten_mapping(self, node: yaml.MappingNode) -> None:
        """Resolves `<<`. The mapping's own keys win, and then those of the first mapping in `<<: [*first, *second]`.

        PyYAML 6.0.4 lets the last one win, and can lose the overrides of a merged mapping that has a `<<` itself.
        """
        merge = next((value for key, value in node.value if key.tag == MERGE), None)
        if merge is None:
            return
        node.value = [(key, value) for key, value in node.value if key.tag != MERGE]
        entries = []
        for source in reversed(merge.value) if isinstance(merge, yaml.SequenceNode) else [merge]:
            if not isinstance(source, yaml.MappingNode):
                raise ConstructorError(None, None, "<< takes a mapping or a list of mappings", source.start_mark)
            self.flatten_mapping(source)
            entries += source.value
        # Each key stays once. Otherwise, merges of merges would grow exponentially.
        winners = {
            (key.tag, key.value) if isinstance(key, yaml.ScalarNode) else key: (key, value)
            for key, value in entries + node.value
        }
        node.value = list(winners.values())


class Loader(UniqueKeyLoader):
    """A safe loader that agrees with `kubectl` where YAML 1.1 and 1.2 differ."""

    yaml_implicit_resolvers = {  # noqa: RUF012 - as PyYAML declares it
        first: [
            (tag, pattern)
            for tag, pattern in resolvers
            if tag not in ("tag:yaml.org,2002:int", "tag:yaml.org,2002:float", "tag:yaml.org,2002:value")
        ]
        for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
    }


class Dumper(yaml.SafeDumper):
    """A dumper that puts a string in quotes if it would be read as something else, by `Loader`, kubectl or a reader of
    YAML 1.1."""


def scalar(value: Any) -> str:
    """Returns a value as YAML on one line."""
    text = yaml.dump(value, Dumper=Dumper, default_flow_style=True, width=10**6, allow_unicode=True)
    return text.removesuffix("\n").removesuffix("\n...")


NUMBERS = {
    "tag:yaml.org,2002:int": r"[-+]?(0|[1-9][0-9_]*|0o?[0-7_]+|0x[0-9a-fA-F_]+|0b[01_]+)",
    "tag:yaml.org,2002:float": (
        r"[-+]?(\.[0-9][0-9_]*|[0-9][0-9_]*(\.[0-9_]*)?)([eE][-+]?[0-9]+)?|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)"
    ),
}
for _tag, _pattern in NUMBERS.items():
    for _class in (Loader, Dumper):
        _class.add_implicit_resolver(_tag, re.compile(f"^({_pattern})$"), list("-+0123456789."))
# kubectl and Helm also read these as booleans or numbers.
Dumper.add_implicit_resolver("tag:yaml.org,2002:bool", re.compile("^[yYnN]$"), list("yYnN"))
Dumper.add_implicit_resolver(
    "tag:yaml.org,2002:float",
    re.compile(r"^(?=.*[0-9])[-+]?_*(0_*[xXoObB][-+0-9a-fA-F_]+|[0-9_]*\.?[0-9_]*([eE]_*[-+]?[0-9_]+)?)$"),
    list("-+0123456789."),
)
