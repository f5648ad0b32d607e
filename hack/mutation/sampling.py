"""Draws a random sample of Cosmic Ray's mutants from given source lines."""

import ast
import random
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from cosmic_ray import plugins
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code

Span = tuple[tuple[int, int], tuple[int, int]]  # line and column, of the start and of the end


class Mutant(NamedTuple):
    """A module's source code with one deliberate bug."""

    path: str
    line: int
    name: str
    source: str


def draw_mutants(root: Path, lines: Mapping[str, Iterable[int]], seed: int) -> Iterator[Mutant]:
    """Yields one mutant for each location, in random order. Otherwise a `+` would count as much as eleven `and`."""
    classes = {name: plugins.get_operator(name) for name in sorted(plugins.operator_names())}
    # Operators with arguments replace variables that a user has to name.
    operators = {name: operator() for name, operator in classes.items() if not operator.arguments()}
    sources = {path: (root / path).read_text("utf-8") for path in lines}
    locations = [
        (path, span, names)
        for path, source in sources.items()
        for span, names in _find_locations(source, set(lines[path]), operators).items()
    ]
    generator = random.Random(seed)
    generator.shuffle(locations)
    for path, span, names in locations:
        name = generator.choice(names)
        operator = operators[name]
        spans = (found for node in ast_nodes(get_ast(sources[path])) for found in operator.mutation_positions(node))
        occurrence = generator.choice([number for number, found in enumerate(spans) if found == span])
        mutated = mutate_code(sources[path], operator, occurrence)
        try:
            ast.parse(mutated)
        except SyntaxError:  # every test would catch it
            continue
        yield Mutant(path=path, line=span[0][0], name=f"{path} {name} {occurrence}", source=mutated)


def _find_locations(source: str, lines: set[int], operators: Mapping[str, Any]) -> dict[Span, list[str]]:
    """Returns the names of the operators that apply at each location. Annotations never run, and are skipped."""
    fields = (getattr(node, name, None) for node in ast.walk(ast.parse(source)) for name in ("annotation", "returns"))
    annotations = [((it.lineno, it.col_offset), (it.end_lineno, it.end_col_offset)) for it in fields if it]
    locations = defaultdict(list)
    for node in ast_nodes(get_ast(source)):
        if lines.isdisjoint(range(node.start_pos[0], node.end_pos[0] + 1)):
            continue
        for name, operator in operators.items():
            for start, end in operator.mutation_positions(node):
                if start[0] in lines and not any(first <= start < last for first, last in annotations):
                    locations[start, end].append(name)
    return locations
