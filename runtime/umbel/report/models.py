"""The models that a report tells apart: the initial one, the one that ``spec.model.keep`` has kept, and the last."""

from collections.abc import Iterator, Sequence

from umbel.report.parts import section, table
from umbel.report.records import (
    LOSS,
    Record,
    evaluated_metrics,
    find_last_complete,
    incomplete,
    incomplete_test,
    name_column,
)

CHOSEN = "spec.model.keep selected the best of the trained models, so the value of the selection metric is optimistic."
NOT_COMPARED = (
    "spec.model.keep compares only evaluations by the same silos. Other rounds lacked a silo, so their models may be "
    "better than the kept one."
)
EVALUATE_AGAIN = "An evaluation job can measure all metrics of the final model."


def find_best(records: Sequence[Record]) -> Record | None:
    """Returns the round whose model is kept. ``best`` marks each round that was the best one at its time."""
    return next((record for record in reversed(records) if record.best), None)


def _has_uncompared_rounds(best: Record, records: Sequence[Record]) -> bool:
    """Whether a trained model could not compete with the kept one, because fewer silos have evaluated it."""
    missing = best.evaluation.get("missing", 0)
    return any(record.round and record.evaluation.get("missing", 0) > missing for record in records)


def explain_choice(records: Sequence[Record]) -> list[str]:
    """Returns what a reader has to know about the kept model, and about the last one if its metrics are withheld."""
    notes = []
    if best := find_best(records):
        notes.append(NOT_COMPARED if _has_uncompared_rounds(best, records) else CHOSEN)
    committed = [record for record in records if record.committed]
    if any(last.shows_only_loss or last.test_shows_only_loss for last in committed[-1:]):
        notes.append(EVALUATE_AGAIN)
    return notes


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
        roles.append("kept" if _has_uncompared_rounds(record, records) else "best")
    if record.restored_round:
        return f"{' and '.join([*roles, 'restored'])} model (round {record.restored_round})"
    if record.is_closing:
        return f"{' and '.join([*roles, 'final'])} model (closing round)"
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
    return [["model", *(name_column(name, ["model"]) for name in names)], *rows]


def models_section(records: Sequence[Record]) -> Iterator[str]:
    """Yields the table that compares the models, unless the job knows only its last one."""
    titles, *rows = tabulate_models(records)
    notes = explain_choice(records)
    if len(rows) > 1 or notes:
        yield section("Models", " ".join(notes), [f'<figure class="wide">{table(titles, rows)}</figure>'])


def _format_value(record: Record, name: str) -> str:
    values = evaluated_metrics(record)
    if name not in values:
        return "–"
    noise = f" ± {record.noise[name]:.2g}" if name in record.noise else ""
    return f"{values[name]:.4g}{noise}"
