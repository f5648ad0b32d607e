"""Checks the input of `umbel.metrics.bleu`, and has sacrebleu count its n-grams."""

from collections.abc import Collection, Mapping
from itertools import zip_longest
from typing import Any

from umbel.sdk.arrays import unwrap_table
from umbel.sdk.metric_counts import input_error
from umbel.sdk.metric_kinds.bleu import KEYS, Bleu
from umbel.sdk.pooled import Pooled

NAME = Bleu.pattern


def measure_bleu(references: Any, outputs: Any, tokenize: str) -> Pooled:
    scorer = _make_scorer(tokenize)
    references, outputs = unwrap_table(references), unwrap_table(outputs)
    if getattr(outputs, "shape", ())[1:] == (1,):
        outputs = outputs[:, 0]
    if not (_is_list(references) and _is_list(outputs)):
        raise input_error(NAME, "references and outputs must be lists, with one text per example")
    if len(references) != len(outputs):
        raise input_error(NAME, f"there are {len(references)} references and {len(outputs)} outputs; pass one of each")
    if not len(outputs):
        return Pooled.empty(NAME)
    alternatives = [_list_references(texts) for texts in references]
    if [] in alternatives:
        raise input_error(NAME, f"references[{alternatives.index([])}] has no text; give each example a reference")
    if not all(isinstance(text, str) for texts in (outputs, *alternatives) for text in texts):
        raise input_error(NAME, "references and outputs must be strings; decode tokens, as with tokenizer.batch_decode")
    score = scorer.corpus_score(list(outputs), list(zip_longest(*alternatives)))
    counts = (len(outputs), score.ref_len, *score.totals, *score.counts)
    return Pooled.of(NAME, {key: count for key, count in zip(KEYS, counts, strict=True) if count})


def _list_references(texts: Any) -> list[Any]:
    """Returns one example's references, without the None, NaN or NA that pads a table."""
    listed = texts if _is_list(texts) else [texts]
    return [text for text in listed if isinstance(text, str) or str(text) not in ("None", "nan", "<NA>")]


def _is_list(values: object) -> bool:
    return isinstance(values, Collection) and not isinstance(values, str | bytes | Mapping)


def _make_scorer(tokenize: str) -> Any:
    try:
        from sacrebleu.metrics.bleu import BLEU
    except ModuleNotFoundError:
        remedy = "run `pip install sacrebleu`, and add it to the job's requirements.txt"
        raise ModuleNotFoundError(f"umbel.metrics.{NAME}: sacrebleu is not installed; {remedy}") from None
    if tokenize not in BLEU.TOKENIZERS:
        raise input_error(NAME, f"tokenize is {tokenize!r}; pass one of {', '.join(BLEU.TOKENIZERS)}")
    return BLEU(tokenize=tokenize)
