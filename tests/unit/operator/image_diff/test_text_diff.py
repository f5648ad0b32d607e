"""A diff is right if git makes the new text from the old one with it."""

import random
import subprocess
from pathlib import Path

import pytest

from umbel_operator.image_diff import text_diff


def edited(lines: list[str], generator: random.Random) -> list[str]:
    lines = list(lines)
    for _ in range(generator.randint(1, 4)):
        start = generator.randint(0, len(lines))
        lines[start : start + generator.randint(0, 3)] = generator.choices("abcxyz", k=generator.randint(0, 3))
    return lines


@pytest.mark.parametrize("most_steps", [text_diff.MOST_STEPS, 100])
def test_git_applies_the_diffs(most_steps: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(text_diff, "MOST_STEPS", most_steps)
    generator = random.Random(0)
    expected = {}
    patch = []
    for number in range(200):
        lines = generator.choices("abcdefghijkl", k=generator.randint(0, 60))
        old = "\n".join(lines) + generator.choice(["", "\n", "\n"])
        new = "\n".join(edited(lines, generator)) + generator.choice(["", "\n", "\n"])
        hunks = list(text_diff.hunks(old.encode(), new.encode()))
        assert bool(hunks) == (old != new)
        (tmp_path / str(number)).write_text(old)
        expected[str(number)] = new
        patch += [f"--- a/{number}", f"+++ b/{number}", *hunks] if hunks else []
    subprocess.run(
        ["git", "apply", "--unidiff-zero"], input="\n".join(patch) + "\n", text=True, cwd=tmp_path, check=True
    )
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == expected


def test_a_small_edit_of_a_long_file_is_short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(text_diff, "MOST_STEPS", 100)
    old = "".join(f"line {number}\n" for number in range(1, 10_000))
    hunks = list(text_diff.hunks(old.encode(), old.replace("line 5000\n", "other\n").encode()))
    assert hunks[0] == "@@ -4997,7 +4997,7 @@"
    assert hunks[4:6] == ["-line 5000", "+other"]
