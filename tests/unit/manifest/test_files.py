"""Manifests as YAML files."""

from pathlib import Path

import pytest
import yaml
from unit.manifest.manifests import MANIFEST, manifest

from umbel.job import JobError, load, parse


class TestFiles:
    def write(self, folder: Path, text: str | bytes) -> Path:
        path = folder / "job.yaml"
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        return path

    def test_a_manifest_is_read_from_yaml(self, tmp_path: Path) -> None:
        assert load(self.write(tmp_path, yaml.safe_dump(MANIFEST))) == parse(MANIFEST)

    @pytest.mark.parametrize(
        ("text", "value"),
        [
            ("1e6", 1_000_000),
            ("1.0", 1),
            ("1.5", 1.5),
            ("-.5", -0.5),
            ("10:30", "10:30"),
            ("1_000", 1000),
            ("0x10", 16),
            ("0o17", 15),
            ("on", True),
            ("'2026-01-01'", "2026-01-01"),
            ("1.2.3", "1.2.3"),
        ],
    )
    def test_scalars_have_the_same_meaning_as_for_kubectl(self, tmp_path: Path, text: str, value: object) -> None:
        marked = yaml.safe_dump(manifest(spec__app__config={"x": "MARK"})).replace("MARK", text)
        read = load(self.write(tmp_path, marked)).spec.app.config["x"]
        assert (read, type(read)) == (value, type(value))

    @pytest.mark.parametrize(
        ("text", "words"),
        [
            ("- 1", "the manifest: is a list; write a mapping"),
            ("", "the manifest: is nothing (null); write a mapping"),
            ("a: [1", "line 1, column 6: expected ',' or ']', but got '<stream end>'; correct the YAML there"),
            ("a: 1\na: 2", "line 2, column 1: the key a is specified twice; correct the YAML there"),
            ("a:\n  b:\u00a01\n  c: 2", "; replace the no-break space (U+00A0) in line 2 with a space"),
            ("```yaml\na: 1\n```", "that cannot start any token; remove the backticks"),
            ("a:\n\tb: 1", "that cannot start any token; indent with spaces, not tabs"),
            ("a: 1\n---\nb: 2", "line 2, column 1: a second document begins; a file must contain only one"),
            ("a: !!python/object:os.system x", "could not determine a constructor for the tag"),
            ("a: " + "9" * 5000, "contains a value that cannot be parsed"),
            ("[" * 5000, "is nested too deeply"),
            (b"\xff\xfe\x00", "is not UTF-8 text; save it as UTF-8"),
            (
                "a: 1".encode("utf-16-le"),
                "has the control character U+0000; remove it, or save the file as UTF-8",
            ),
            ("a: ü\nb: \x1b", "line 2 has the control character U+001B"),
            ("#" * (1 << 20) + "\n", "is larger than 1 MiB"),
            ("on: 1", "the manifest: the key true is a boolean, as are yes, no, on and off in YAML"),
            ("metadata: {1: x}", "metadata: the key 1 is not a string; put the key in quotes"),
            ("spec: &s {app: *s}", "line 1, column 16: &s contains itself; write it out without a YAML alias"),
            ("spec: " + "{a: " * 40 + "1" + "}" * 40, "is nested too deeply; keep it to 32 levels"),
        ],
        ids=lambda value: repr(value)[:30],
    )
    def test_a_file_that_is_no_manifest_is_refused(self, tmp_path: Path, text: str | bytes, words: str) -> None:
        with pytest.raises(JobError) as caught:
            load(self.write(tmp_path, text))
        assert words in str(caught.value)
        assert "\n" not in str(caught.value)

    @pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
    def test_a_file_with_a_byte_order_mark_is_read(self, tmp_path: Path, encoding: str) -> None:
        """PowerShell's > writes UTF-16, and other programs mark UTF-8."""
        text = yaml.safe_dump(manifest(spec__app__config={"x": "Grüße"}), allow_unicode=True)
        assert load(self.write(tmp_path, text.encode(encoding))).spec.app.config["x"] == "Grüße"

    def test_the_error_names_the_line_that_is_not_unicode(self, tmp_path: Path) -> None:
        with pytest.raises(JobError, match=r"job\.yaml: line 3 is not UTF-8 text; save it as UTF-8"):
            load(self.write(tmp_path, "a: ü\nb: 1\n".encode() + "c: ü\n".encode("cp1252")))

    def test_aliases_count_as_what_they_stand_for(self, tmp_path: Path) -> None:
        levels = "".join(f"  a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 30))
        with pytest.raises(JobError, match="is larger than 1 MiB with its aliases written out; use fewer aliases"):
            load(self.write(tmp_path, "spec:\n  a0: &a0 [1, 1]\n" + levels))

    def test_a_missing_file_and_a_folder_have_their_own_errors(self, tmp_path: Path) -> None:
        with pytest.raises(JobError, match=r"none\.yaml: no such file; specify the manifest of a FederatedJob"):
            load(tmp_path / "none.yaml")
        with pytest.raises(JobError, match="cannot be read"):
            load(tmp_path)
