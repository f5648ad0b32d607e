"""Makes the report of a run: one HTML page, which shows only released values, and the table of silos."""

import html
import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from umbel.common.contracts import job_states
from umbel.core.round_record import PHASES
from umbel.provenance.record_file import Record as ModelRecord
from umbel.report import charts as report_charts
from umbel.report.by_silo import FOOTER, by_silo_sections, shown_records
from umbel.report.charts import Series
from umbel.report.energy.settings import Energy
from umbel.report.footprint import footprint
from umbel.report.gains_section import gains_section
from umbel.report.metric_notes import describe_labels, label_metrics
from umbel.report.model_record import record_section
from umbel.report.models import models_section, name_model
from umbel.report.parts import AGGREGATES_ONLY, figure, flat_curve, header, one_line, page, section, table
from umbel.report.pooled import pooled_section
from umbel.report.records import (
    LOSS,
    OUTCOMES,
    Record,
    final,
    incomplete,
    labelled,
    metric_names,
    name_column,
    until_restored,
)
from umbel.report.scaling import Scaling, scaling_section
from umbel.report.silos import silos_section
from umbel.report.units import in_bytes, in_grams, in_kwh, in_percent, in_rounds, in_seconds
from umbel.report.validation.estimates import describe_silos
from umbel.report.validation.sections import validation_sections
from umbel.report.waiting import waiting_note
from umbel.rounds import reasons
from umbel.status.decoder import split_reason
from umbel.status.reasons import ASK_FOR_LOG
from umbel.status.silos import SiloRow, warnings

OUTCOME_WORDS = {"timedOut": "timed out"}
ENDINGS = {
    reasons.ALL_ROUNDS_COMMITTED: "Completed all {}.",
    reasons.STOP_CONDITION_MET: "Met the stop condition after {}.",
    reasons.SCRIPTS_ENDED: "The scripts finished after {}.",
    reasons.SOME_SCRIPTS_ENDED: "Finished after {}, but the scripts did not all finish in the same round.",
    reasons.BUDGET_SPENT: "The privacy budget was exhausted after {}.",
}
ONE_POPULATION = (
    "A round or evaluation that lacks a silo shows only its loss. Its other metrics, subtracted from those of a "
    "complete one, would reveal that silo's numbers."
)
SECURE_AGGREGATION = "secure aggregation"  # among the settings
MODE = "mode"  # among the settings, if the members do not wait for each other
CLOSING = "closing round"
TENTHS = ("lowestTenth", "highestTenth")
GATHER_SHOWN = 3  # a wait for members is shown if it took at most this many times the rest of a round


@dataclass(frozen=True, slots=True)
class Report:
    """Everything that the report of a run shows.

    ``outcome`` is Complete or Failed, and empty while the job has not ended. ``measured_kwh`` is the energy that the
    run's machine used, or 0 if it was not measured. ``silos`` is empty for a pool, a simulation, and a run older
    than 0.4.
    """

    job: str
    outcome: str
    reason: str
    total: int | None  # None for a script without a cap
    settings: Mapping[str, str]
    records: Sequence[Record]
    energy: Energy = field(default_factory=Energy)
    measured_kwh: float = 0.0
    silos: Sequence[SiloRow] = ()
    warnings: Sequence[str] = ()  # as in `umbel.rounds.warnings`
    scaling: Scaling = ()
    advice: str = ASK_FOR_LOG  # what to do about a silo that has failed or was left out
    has_model: bool = False
    model_record: ModelRecord | None = None  # None for the model of an earlier release
    initial: Record | None = None  # with spec.evaluation.initial

    @property
    def evaluation(self) -> Record | None:
        """The one record of an evaluation job."""
        return next((record for record in self.records if record.is_of_evaluation_job), None)

    @property
    def masks_test_silos(self) -> bool:
        return self.evaluation is not None and self.settings.get(SECURE_AGGREGATION) in ("Quorum", "Everyone")


def render(report: Report, *, only_results: bool = False) -> str:
    silos = silos_section(report.silos, report.advice, has_rounds=not report.evaluation)
    warned = bool(warnings(report.silos))
    evaluations = [report.initial, *report.records] if report.initial else report.records
    sections = [
        *(f'<p class="bad">Warning: {html.escape(text)}.</p>' for text in report.warnings),
        _tiles(report),
        *(silos if warned else ()),
        *gains_section(report.model_record, report.records),
        *models_section(evaluations),
        *_curves(evaluations, label_metrics(evaluations, report.model_record)),
        *(() if report.evaluation and not report.evaluation.by_silo else by_silo_sections(evaluations, report.initial)),
        *pooled_section(evaluations),
        *_test_silo_sections(report),
        *scaling_section(report.scaling),
        *_spreads(evaluations),
    ]
    if not only_results:
        sections += [
            *(() if report.evaluation else _rounds(report)),
            *(() if warned else silos),
            *(() if report.evaluation else _energy(report)),
            _settings(report.settings),
            *([record_section(report.model_record)] if report.has_model else []),
        ]
    kind = {job_states.COMPLETE: "good", job_states.FAILED: "bad"}.get(report.outcome, "open")
    footer = FOOTER if any(record.by_silo for record in evaluations) else AGGREGATES_ONLY
    return page(
        report.job, header(report.job, report.outcome or "Not finished", kind, _subtitle(report)), sections, footer
    )


def _test_silo_sections(report: Report) -> Iterable[str]:
    for record in shown_records(report.records):
        title = "Results" if report.evaluation else f"Test silos: {name_model(record, report.records)}"
        yield from validation_sections(record, title, has_masks=report.masks_test_silos)


def _subtitle(report: Report) -> str:
    """Returns the reason as a sentence. That of a failure keeps its name, under which the manual lists it."""
    name, message = split_reason(report.reason)
    if not name.isalpha():
        return _sentence(report.reason)
    if report.outcome == job_states.COMPLETE and name in ENDINGS:
        committed = [record for record in report.records if record.committed]
        rounds = in_rounds(max((record.round for record in committed if not record.is_closing), default=0))
        rounds += f" and a {CLOSING}" * any(record.is_closing for record in committed)
        ending = ENDINGS[name].format(rounds).replace("all 1 round", "1 round")
        if report.total == 0:
            ending = "The model was evaluated without training."
        return f"{ending} {_sentence(message)}".strip()
    if message:
        return _sentence(f"{message} ({name})")
    return f"Reason: {name}."


def _sentence(text: str) -> str:
    if not text:
        return ""
    begins_with_word = text.partition(" ")[0].isalpha()  # and not with a field or a file
    return (text[0].upper() if begins_with_word else text[0]) + text[1:].removesuffix(".") + "."


def _tiles(report: Report) -> str:
    results = report.evaluation.external if report.evaluation else None
    if results is None:
        shown = _summarize_training(report)
    else:
        shown = [("evaluated in", describe_silos(results))]
        shown += [("examples", f"{results.examples:,}")] if results.examples else []
        shown += [(name, f"{value:.3g}") for name, value in results.metrics.items()][:4]
    tiles = (f"<div><dt>{html.escape(name)}</dt><dd>{html.escape(value)}</dd></div>" for name, value in shown)
    return f'<dl class="tiles">{"".join(tiles)}</dl>'


def _summarize_training(report: Report) -> list[tuple[str, str]]:
    records = report.records
    committed = [r for r in records if r.committed]
    restored, until_then = until_restored(records)
    values = final(until_then)
    noise = {name: f" ± {width:.2g}" for r in committed[-1:] for name, width in r.noise.items()}
    model = f"model of round {restored}" if restored else "last model" if report.total != 0 else "initial model"
    if not restored and committed and committed[-1].is_closing:
        model = "final model"
    remarks = next((incomplete(record) for record in reversed(until_then) if record.committed), [])
    model = ", ".join([model, *remarks])
    shown = [
        (f"{name}, {model}", f"{values[name]:.4g}{noise.get(name, '')}")
        for name in sorted(values, key=lambda n: (n == LOSS, n))[:4]
    ]
    if committed and not values and not shown_records(records):
        shown = [("final model", "not evaluated")]
    busy = sum(sum(r.seconds.values()) for r in records)
    up = sum(r.bytes_up for r in records)
    down = sum(r.bytes_down for r in records)
    rounds = str(len({r.round for r in committed if not r.is_closing}))  # a restore can commit a round twice
    if report.total and split_reason(report.reason)[0] != reasons.SCRIPTS_ENDED:  # then the total was only a cap
        rounds += f" of {report.total}"
    shown += [
        ("rounds", rounds if report.total != 0 else "none (evaluation only)"),
        ("total round time", in_seconds(busy)),
        ("uploaded", in_bytes(up)),
        ("downloaded", in_bytes(down)),
    ]
    spent = [r.epsilon for r in records if r.epsilon is not None]
    if spent:
        shown.append(("privacy budget spent (ε)", f"{max(spent):.3g}"))
    saved = sum(r.bytes_saved for r in records)
    if saved:
        shown.append(("saved by compression", in_bytes(saved)))
    errors = [r.update_error for r in records if r.update_error]
    if errors:
        shown.append(("quantization error", in_percent(math.hypot(*errors) / math.sqrt(len(errors)))))
    partial = sum(r.counts["partial"] for r in committed)
    if partial:
        full = sum(r.counts["full"] for r in committed)
        shown.append(("partial updates", f"{partial:,} of {full + partial:,}"))
    abandoned = len(records) - len(committed)
    if abandoned:
        shown.append(("abandoned attempts", str(abandoned)))
    return shown


def _curves(records: Sequence[Record], labels: Mapping[str, str]) -> Iterable[str]:
    figures = []
    flat = []
    for name in metric_names(records):
        series = _list_series(name, records)
        if not series:
            continue
        line = flat_curve(name, series, _describe_flat(series, records))
        if line:
            flat.append(line)
        else:
            figures.append(figure(name, report_charts.lines(series), [(s.name, s.css) for s in series]))
    if figures or flat:
        start = " Round 0 is the initial model." if records[0].round == 0 else ""
        training = ["Training metrics are averaged over the silos."] if any(record.train for record in records) else []
        note = " ".join(["Metrics by round.", *describe_labels(labels), *training])
        yield section("Learning curve", note + start, [*figures, *flat])


def _list_series(name: str, records: Sequence[Record]) -> list[Series]:
    """Returns a metric's curves. A closing round does not train, so it is on no curve, but is a point of its own."""
    trained = [r for r in records if not r.is_closing]
    measured = [r for r in records if r.is_closing and name in r.evaluate and name not in r.kept_metrics]
    closing = [(r.restored_round or r.round, r.evaluate[name]) for r in measured]
    series = (
        Series(CLOSING, "c-variant-4", closing),  # the first is drawn on top
        Series("evaluate", "c-evaluate", [(r.round, r.evaluate[name]) for r in trained if name in r.evaluate]),
        Series("train", "c-train", [(r.round, r.train[name]) for r in trained if name in r.train]),
        Series("central test set", "c-variant-3", [(r.round, r.test[name]) for r in trained if name in r.test]),
    )
    return [curve for curve in series if curve.points]


def _describe_flat(series: Sequence[Series], records: Sequence[Record]) -> str:
    """Returns what can be said of a metric whose published values are all equal."""
    rounds = {round for curve in series if curve.name != CLOSING for round, _ in curve.points}
    if not rounds:
        return "was published only for the final model"
    if len(rounds) == 1:
        return f"was published only for round {min(rounds)}"
    is_withheld = any(r.committed and r.withheld and not r.is_closing and r.round not in rounds for r in records)
    return f"was equal in the {len(rounds)} rounds that published it" if is_withheld else "was constant"


def _spreads(records: Sequence[Record]) -> Iterable[str]:
    """Yields the section on how metrics vary between clients, which only simulations record."""
    measured = [r for r in records if r.spread]
    if not measured:
        return
    last = measured[-1]
    figures = []
    for name in last.spread:
        rounds = [(r.round, r.spread[name]) for r in measured if {"median", *TENTHS} <= r.spread.get(name, {}).keys()]
        band = [(round, spread[TENTHS[0]], spread[TENTHS[1]]) for round, spread in rounds]
        median = Series("median", "c-evaluate", [(round, spread["median"]) for round, spread in rounds], band)
        if rounds:
            figures.append(figure(name, report_charts.lines([median]), [(median.name, median.css)]))
    shown = ("mean", "std", "median", *TENTHS, "worstTenth")
    rows = [
        [name, f"{spread['clients']:,.0f}", *(f"{spread[key]:.4g}" if key in spread else "–" for key in shown)]
        for name, spread in last.spread.items()
    ]
    head = [name_model(last, records), "clients", *(key.replace("Tenth", " tenth") for key in shown)]
    note = "All clients have equal weight. The band spans the means of the lowest and the highest 10% of clients."
    yield section("Variation across clients", note, [*figures, f'<figure class="wide">{table(head, rows)}</figure>'])


def _rounds(report: Report) -> Iterable[str]:
    records = report.records
    if not records:
        return
    labels = [_name_round(r) if r.committed else f"{r.round} (attempt {r.attempt}, abandoned)" for r in records]
    times, shown = _phases_shown(records)
    phases = [Series(p, f"c-{p}", [(i, r.seconds[p]) for i, r in enumerate(records)]) for p in shown]
    phases = [s for s in phases if any(v for _, v in s.points)]
    members = [
        Series(OUTCOME_WORDS.get(o, o), f"c-{o}", [(i, float(r.counts[o])) for i, r in enumerate(records)])
        for o in OUTCOMES
    ]
    members = [s for s in members if s.name == "full" or any(v for _, v in s.points)]
    moved = [
        Series("uploaded (updates)", "c-up", [(i, float(r.bytes_up)) for i, r in enumerate(records)]),
        Series("downloaded (models)", "c-down", [(i, float(r.bytes_down)) for i, r in enumerate(records)]),
    ]
    parts = (
        (times, phases, in_seconds),
        ("Updates by outcome", members, report_charts.plain),
        ("Network traffic", moved, in_bytes),
    )
    figures = []
    note = ""
    for title, series, unit in parts:
        same = _in_words(series, unit)
        if same:
            figures.append(one_line(f"{title}, {same}."))
        elif series:
            legend = [(s.name, s.css) for s in series]
            figures.append(figure(title, report_charts.bars(series, labels, unit), legend, wide=True))
            note = report_charts.grouping_note(len(records))
    yield section("Rounds", note, figures)
    if report.settings and MODE not in report.settings:  # they are empty if the manifest is lost
        yield from waiting_note(records)
    yield _table(records, len(report.silos))
    yield from _clipped(records)
    if any(record.shows_only_loss or record.test_shows_only_loss for record in records):
        yield f'<p class="note">{ONE_POPULATION}</p>'
    if any(record.below_threshold for record in records):
        yield '<p class="note">Some metrics are withheld because they cover too few silos or examples.</p>'


def _name_round(record: Record) -> str:
    return "closing" if record.is_closing else str(record.round)


def _in_words(series: Sequence[Series], unit: Callable[[float], str]) -> str:
    """Describes a chart whose bars are equal, and otherwise returns nothing. The first bar may differ, since that round
    also moves the initial model."""
    stacks = zip(*([f"{unit(value)} {s.name}" for _, value in s.points] for s in series), strict=True)
    bars = [", ".join(stack) for stack in stacks]
    if len(set(bars)) == 1:
        return f"in every round: {bars[0]}"
    if len(bars) > 2 and len(set(bars[1:])) == 1:
        return f"in the first round: {bars[0]}. In every later round: {bars[1]}"
    return ""


def _phases_shown(records: Sequence[Record]) -> tuple[str, Sequence[str]]:
    """Returns the title of the timeline and the phases in it.

    A long wait for members would make all other bars too small to see, so that it is only mentioned in the title.
    """
    waits = [r.seconds["gather"] for r in records]
    rest = max(sum(r.seconds.values()) - r.seconds["gather"] for r in records)
    if max(waits) <= GATHER_SHOWN * rest:
        return "Time by phase", PHASES
    return f"Time by phase (excluding {in_seconds(sum(waits))} spent waiting for silos or devices)", PHASES[1:]


def _table(records: Sequence[Record], listed: int) -> str:
    names = list(dict.fromkeys(name for r in records for name in labelled(r)))
    head = ["round", "updates", "examples", "seconds", "up", "down"]
    head += [name_column(name, head) for name in names]
    rows = []
    for r in records:
        values = labelled(r)
        of = f"{listed} ({r.invited} invited)" if listed > r.invited else str(r.invited)
        arrived = f"{r.counts['full'] + r.counts['partial']} of {of}"
        cells = [
            _name_round(r) if r.committed else f"{r.round} abandoned{': ' + r.reason if r.reason else ''}",
            arrived,
            "–" if r.examples is None else f"{r.examples:,}",
            in_seconds(sum(r.seconds.values())),
            in_bytes(r.bytes_up),
            in_bytes(r.bytes_down),
            *(f"{values[n]:.4g}" if n in values else "–" for n in names),
        ]
        rows.append(cells)
    return f"<details><summary>Table of all {len(records)} rounds</summary>{table(head, rows)}</details>"


def _clipped(records: Sequence[Record]) -> Iterable[str]:
    counts: Counter[str] = Counter()
    for record in records:
        counts.update(record.clipped)
    if counts:
        named = ", ".join(f"{html.escape(name)} ({count} times)" for name, count in sorted(counts.items()))
        yield (
            f'<p class="note">Values outside the range in the manifest were clipped: {named}. '
            "The means of these metrics are therefore not exact.</p>"
        )


def _energy(report: Report) -> Iterable[str]:
    if not report.records:
        return
    energy = report.energy
    used = footprint(report.records, report.energy)
    parts = {
        "clients, computing": used.computing,
        "clients, waiting": used.waiting,
        "network": used.network,
        "server": used.server,
        "total": used.total,
        "equivalent centralized training": used.central,
    }
    if report.measured_kwh:
        parts["measured for this whole machine during the job"] = report.measured_kwh
    rows = [(name, in_kwh(kwh), in_grams(kwh * energy.grams_per_kwh)) for name, kwh in parts.items()]
    place = f" ({energy.grid})" if isinstance(energy.grid, str) else ""
    how = "Estimated" if report.measured_kwh else "Estimated, not measured,"
    note = (
        f"{how} from {energy.client_watts:g} W per active client, {energy.idle_watts:g} W per idle client, "
        f"{energy.server_watts:g} W × {energy.pue:g} for the server, {energy.kwh_per_gb:g} kWh per GB, and "
        f"{energy.grams_per_kwh:g} g CO2e per kWh{place}. To use your own values, set them in energy.yaml."
    )
    if not used.computing:
        note += (
            " Training took no time, as in a simulation without `device.seconds`, so only network traffic is counted."
        )
    yield section("Energy and CO2e", note, [f'<figure class="wide">{table(["", "energy", "CO2e"], rows)}</figure>'])


def _settings(settings: Mapping[str, str]) -> str:
    rows = (f"<dt>{html.escape(k)}</dt><dd>{html.escape(v)}</dd>" for k, v in settings.items())
    return f'<section><h2>Settings</h2><dl class="settings">{"".join(rows)}</dl></section>'
