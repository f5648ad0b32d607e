"""Reads and writes YAML nearly as `kubectl` does, so that a manifest has the same meaning everywhere.

1e6 is a number, 10:30 is a string, and a key that is given twice is an error. `stored` finds the remaining differences.
"""

from __future__ import annotations

import re
from collections.abc import Hashable
from typing import Any

import yaml
from yaml.composer import ComposerError
from yaml.constructor import ConstructorError


class UniqueKeyLoader(yaml.SafeLoader):
    """A safe loader that refuses a key given twice. Otherwise the second value would replace the first unnoticed."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        seen: set[str] = set()
        for key in (key for key, _ in node.value if isinstance(key, yaml.ScalarNode)):
            if key.value in seen:
                raise ConstructorError(None, None, f"the key {key.value} is given twice", key.start_mark)
            seen.add(key.value)
        return super().construct_mapping(node, deep)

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


class Loader(UniqueKeyLoader):
    """A safe loader that agrees with `kubectl` where YAML 1.1 and 1.2 differ."""

    yaml_implicit_resolvers = {  # noqa: RUF012 - as PyYAML declares it
        first: [
            (tag, pattern)
            for tag, pattern in resolvers
            if tag not in ("tag:yaml.org,2002:int", "tag:yaml.org,2002:float")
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
