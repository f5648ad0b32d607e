"""YAML that plain PyYAML refuses or misreads, against what real kubectl sends."""

from pathlib import Path

import pytest

from umbel.images.pinning import with_image
from umbel.manifest import document
from umbel.manifest.stored import changes

from .kubectl_requests import HEAD, sent_by_kubectl

pytestmark = pytest.mark.system  # kubectl

CONFIGS = {
    "an anchor's name used again": "{a: &x 1, b: *x, c: &x 2, d: *x}",
    "a merge of a deeper merge": "{a: &a {p: 1}, deep: {b: &b {<<: *a, p: 2}}, c: {<<: *b}}",
    "a merge of a merge": "{a: &a {q: 1, mu: 1}, b: &b {<<: *a, q: 2, mu: 2}, c: {<<: *b}}",
    "a list of merges": "{a: &a {rate: 1, k: 1}, b: &b {rate: 2, k: 2, mu: 2}, c: {<<: [*a, *b], mu: 3}}",
    "an equals sign": "{separator: =}",
}


@pytest.mark.parametrize("case", CONFIGS)
def test_it_is_read_as_by_kubectl_and_can_be_given_an_image(case: str, tmp_path: Path) -> None:
    path = tmp_path / "job.yaml"
    path.write_text(with_image(f"{HEAD}spec:\n  app:\n    config: {CONFIGS[case]}\n", "a.example/b"))
    assert document.read(path, "")["spec"] == sent_by_kubectl(path)
    assert changes(path) == []
