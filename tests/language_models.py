"""A tiny chat model with random weights, texts for it, and its loss by a plain loop."""

import json
import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

WORDS = ("<pad>", "<end>", "user", "assistant", "yes", "no", "card", "loan", "late", "lost")
CHAT_TEMPLATE = (
    "{% for message in messages %}{{ message.role }} {{ message.content }} <end> {% endfor %}"
    "{% if add_generation_prompt %}assistant {% endif %}"
)


def list_trl_variables(cache: Path) -> dict[str, str]:
    """Returns the environment in which a process finds TRL, and downloads nothing."""
    path = os.pathsep.join(filter(None, [f"{sys.prefix}/trl", os.environ.get("PYTHONPATH")]))
    return {"PYTHONPATH": path, "HF_HOME": str(cache), "HF_HUB_OFFLINE": "1", "HF_HUB_DISABLE_TELEMETRY": "1"}


def write_base(folder: Path) -> Path:
    import tokenizers
    import torch
    import transformers

    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: n for n, word in enumerate(WORDS)}, "<pad>"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="<pad>", eos_token="<end>")
    tokenizer.chat_template = CHAT_TEMPLATE
    tokenizer.save_pretrained(folder)
    torch.manual_seed(0)
    size = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2}
    config = transformers.LlamaConfig(vocab_size=len(WORDS), initializer_range=0.2, pad_token_id=0, **size)
    transformers.LlamaForCausalLM(config).save_pretrained(folder)
    return folder


def write_rows(path: Path, count: int, words: int) -> Path:
    """Writes rows for the template `trl`, whose answers have ``words`` to ``words + 2`` words."""
    answers = (" ".join(WORDS[4 + (n + k * words) % 6] for k in range(words + n % 3)) for n in range(count))
    rows = [{"prompt": f"{WORDS[6 + n % 2]} {WORDS[8 + n // 2 % 2]}", "answer": text} for n, text in enumerate(answers)]
    path.write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    return path


def read_held_out(paths: Iterable[Path]) -> list[dict[str, str]]:
    """Returns the first fifth of each file, as the template holds it out."""
    files = [path.read_text().splitlines() for path in paths]
    return [json.loads(line) for lines in files for line in lines[: len(lines) // 5]]


def measure_answers(model: Any, tokenizer: Any, rows: Sequence[dict[str, str]]) -> list[float]:
    """Returns the loss of each token of the answers."""
    import torch

    losses: list[float] = []
    for row in rows:
        chat = [{"role": "user", "content": row["prompt"]}, {"role": "assistant", "content": row["answer"]}]
        start = len(tokenizer.apply_chat_template(chat[:1], add_generation_prompt=True)["input_ids"])
        tokens = torch.tensor(tokenizer.apply_chat_template(chat)["input_ids"])
        with torch.no_grad():
            logits = model.eval()(tokens[None]).logits[0, start - 1 : -1].float()
        losses += torch.nn.functional.cross_entropy(logits, tokens[start:], reduction="none").tolist()
    return losses
