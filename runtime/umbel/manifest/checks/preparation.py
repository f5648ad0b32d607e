"""The table of settings that are incompatible with ``spec.prepare``. The CRD's rules come from it too."""

import json
from collections.abc import Callable, Iterator

from umbel.manifest.checks.compatibility import POOL, Setting
from umbel.manifest.checks.privacy_conflicts import NOISE, Exclusion
from umbel.manifest.errors import Fault, shown
from umbel.manifest.fields.job import Spec
from umbel.manifest.fields.prepare import Prepare
from umbel.manifest.preparation import MAX_BYTES


def _prepare(title: str, holds: Callable[[Prepare], object], cel: str) -> Setting:
    def given(spec: Spec) -> bool:
        return spec.prepare is not None and bool(holds(spec.prepare))

    return Setting(title, given, f"has(self.prepare) && ({cel.replace('$', 'self.prepare.')})")


def _kinds(it: Prepare) -> int:
    return sum(map(bool, (it.scaling or it.class_counts, it.vocabulary, it.program, it.analysis, it.from_model)))


def _lacks(kind: str) -> Setting:
    cel = f"!has(self.data) || size(self.data.{kind}) == 0"
    return Setting(f"a job without {kind}", lambda spec: not getattr(spec.data, kind, ()), f"({cel})")


PREPARE = Setting("prepare", lambda spec: spec.prepare is not None, "has(self.prepare)")
_KINDS = "[$scaling || has($classCounts), has($vocabulary), has($program), $analysis, $fromModel]"
_LIST = "list the silos in spec.silos"
_EVERY_SILO = "whose sums need every silo"
_CONTINUED = Setting("continueFrom", lambda spec: spec.continue_from is not None, "has(self.continueFrom)")

EXCLUSIONS = (
    Exclusion(PREPARE, NOISE, "privacy.differentialPrivacy", "whose result gets no noise", "use public values instead"),
    Exclusion(PREPARE, POOL, "pool", _EVERY_SILO, _LIST),
    Exclusion(
        PREPARE,
        Setting("siloSelector", lambda spec: spec.silo_selector is not None, "has(self.siloSelector)"),
        "siloSelector",
        _EVERY_SILO,
        _LIST,
    ),
    Exclusion(
        PREPARE,
        Setting("it", lambda spec: spec.app.program is not None, "has(self.app.program)"),
        "app.program",
        "which is for a training",
        "specify the program in spec.prepare.program",
    ),
    Exclusion(
        PREPARE,
        _prepare("this choice", lambda it: _kinds(it) != 1, f"{_KINDS}.filter(given, given).size() != 1"),
        "prepare",
        "which runs one preparation",
        "set scaling, classCounts or both, or else one of vocabulary, program, analysis and fromModel",
    ),
    Exclusion(
        PREPARE,
        _prepare(
            "one without the other", lambda it: bool(it.program) != bool(it.client), "has($program) != has($client)"
        ),
        "prepare.client",
        "whose program asks the questions of its client",
        "set both program and client, or neither",
    ),
    Exclusion(
        PREPARE,
        Setting(
            "one without the other",
            lambda spec: spec.prepare is not None and spec.prepare.analysis != (spec.analysis is not None),
            "has(self.prepare) && self.prepare.analysis != has(self.analysis)",
        ),
        "prepare.analysis",
        "which runs spec.analysis only if this is true",
        "set both or neither",
    ),
    Exclusion(
        _prepare("prepare.scaling", lambda it: it.scaling, "$scaling"),
        _lacks("features"),
        "data.features",
        "which scales them",
        "list them",
    ),
    Exclusion(
        _prepare("prepare.classCounts", lambda it: it.class_counts, "has($classCounts)"),
        _lacks("classes"),
        "data.classes",
        "which counts them",
        "list them",
    ),
    Exclusion(
        _prepare("prepare.fromModel", lambda it: it.from_model, "$fromModel"),
        Setting(
            "a new model",
            lambda spec: spec.model.initial.from_ == "App" and spec.continue_from is None,
            "self.model.initial.from == 'App' && !has(self.continueFrom)",
        ),
        "model.initial",
        "which reads a finished one",
        "specify that model's file",
    ),
    Exclusion(
        _prepare("prepare", lambda it: not it.from_model, "!$fromModel"),
        _CONTINUED,
        "continueFrom",
        "whose new result would not fit the earlier model",
        "set spec.prepare to {fromModel: true}",
    ),
)


def refusals(spec: Spec) -> Iterator[Fault]:
    """Yields the faults of a job with a preparation."""
    if spec.prepare is None:
        return
    yield from (it.refusal() for it in EXCLUSIONS if it.protection.holds(spec) and it.setting.holds(spec))
    words = spec.prepare.vocabulary.candidates if spec.prepare.vocabulary else ()
    path = "spec.prepare.vocabulary"
    spaced = [word for word in words if word.split() != [word]]
    if spaced:
        yield Fault(f"{path}.candidates", f"{shown(spaced[0])} has a space, so no word equals it", "list single words")
    size = len(json.dumps(words, separators=(",", ":")))
    if size > MAX_BYTES:
        yield Fault(f"{path}.candidates", f"has {size:,} bytes as JSON", f"keep it to {MAX_BYTES:,}")
