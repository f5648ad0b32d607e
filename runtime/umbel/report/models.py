"""The models that a report tells apart: the initial one, the one that ``spec.model.keep`` has kept, and the last."""

from collections.abc import Iterator, Sequence

from umbel.report.parts import section, table
from umbel.report.records import LOSS, Record, evaluated_metrics, find_last_complete, incomplete, incomplete_test

CHOSEN = "spec.model.keep selected the best of the trained models, so the value of the selection metric is optimistic."


def find_best(records: Sequence[Record]) -> Record | None:
    """Returns the round whose model is kept. ``best`` marks each round that was the best one at its time."""
    return next((record for record in reversed(records) if record.best), None)


def select_results(candidates: Sequence[Record], records: Sequence[Record]) -> list[Record]:
    """Returns those ``candidates`` that are of the initial or the best model, and the newest one. If the last model
    has only a loss, the last complete evaluation is among them."""
    chosen = [find_best(records), *find_last_complete(records), *candidates[-1:]]
    return [record for record in candidates if record.round == 0 or any(record is other for other in chosen)]


def name_model(record: Record, records: Sequence[Record]) -> str:
    """Returns a name like ``best model (round 3)`` for the model of ``record``.

    Args:
        records: All records of the job.
    """
    if record.round == 0:
        return "initial model"
    roles = []
    if record is find_best(records):
        roles.append("best")
    if not any(other.committed and other.round > record.round for other in records):
        roles.append("last")
    return f"{' and '.join(roles)} model (round {record.round})" if roles else f"model of round {record.round}"


def tabulate_models(records: Sequence[Record]) -> list[list[str]]:
    """Returns the titles, and a row with the pooled metrics of each of the initial, the best and the last model."""
    shown = select_results([record for record in records if record.committed], records)
    names = list(dict.fromkeys(name for record in shown for name in evaluated_metrics(record)))
    names.sort(key=lambda name: name != LOSS)
    rows = [
        [
            ", ".join([name_model(record, records), *incomplete(record), *incomplete_test(record)]),
            *(_format_value(record, name) for name in names),
        ]
        for record in shown
    ]
    return [["model", *names], *rows]


def models_section(records: Sequence[Record]) -> Iterator[str]:
    """Yields the table that compares the models, unless the job knows only its last one."""
    titles, *rows = tabulate_models(records)
    best = find_best(records)
    if len(rows) > 1 or best is not None:
        yield section("Models", CHOSEN if best else "", [f'<figure class="wide">{table(titles, rows)}</figure>'])


def _format_value(record: Record, name: str) -> str:
    values = evaluated_metrics(record)
    if name not in values:
        return "–"
    noise = f" ± {record.noise[name]:.2g}" if name in record.noise else ""
    return f"{values[name]:.4g}{noise}"
