"""Eligibility rules from a file or from the command line, and the messages for invalid ones."""

from pathlib import Path

import pytest

from umbel.client.eligibility.read import RulesError, read_rules

WINDOW = '{"windows": [{"opens": "22:00", "closes": "06:00"}]}'


def test_from_yaml_from_json_and_inline(tmp_path: Path) -> None:
    for number, text in enumerate((WINDOW, 'windows:\n  - {opens: "22:00", closes: "06:00"}\n')):
        file = tmp_path / str(number)
        file.write_text(text)
        assert read_rules(str(file)) == read_rules(WINDOW)


def test_an_empty_file_has_no_rules(tmp_path: Path) -> None:
    (tmp_path / "empty").write_text("")
    assert read_rules(str(tmp_path / "empty")).windows == ()


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ('{"maxload": 1}', "--eligibility: maxload: unknown field; did you mean maxLoad?"),
        ('{"maxLoad": 1.5}', "--eligibility: maxLoad: 1.5 is more than 1; use at most 1"),
        (
            '{"onLoss": "Send"}',
            "--eligibility: onLoss: is 'Send', not one of SendPartial, Decline; use one of SendPartial, Decline",
        ),
        (
            '{"timeZone": "Berlin"}',
            "--eligibility: timeZone: 'Berlin' is not a known time zone on this machine; use a value like "
            "Europe/Berlin",
        ),
        (
            '{"timeZone": "../../etc/passwd"}',
            "--eligibility: timeZone: '../../etc/passwd' is not a known time zone on this machine; use a value like "
            "Europe/Berlin",
        ),
        (
            '{"windows": [{"opens": "22", "closes": "06:00"}]}',
            "--eligibility: windows[0].opens: '22' is not a valid time of day; use a value like \"22:00\", up to "
            '"24:00"',
        ),
        (
            '{"windows": [{"opens": 1320, "closes": "06:00"}]}',
            "--eligibility: windows[0].opens: 1320 is a number; put it in quotes",
        ),
        (
            '{"windows": [{"opens": "00:00", "closes": "00:00"}]}',
            '--eligibility: windows[0]: opens and closes at the same time; use 00:00 and "24:00" for the whole day',
        ),
        (
            '{"unmeteredInterfaces": ["a b"]}',
            "--eligibility: unmeteredInterfaces[0]: 'a b' is not a valid pattern; use the name of a network "
            "interface, or a pattern like en*",
        ),
        (
            "/not/there",
            "/not/there: no such file; specify a file with the fields of a site file's eligibility section, or "
            "inline JSON as {…}",
        ),
    ],
)
def test_faults_say_where_and_what_would_be_right(text: str, line: str) -> None:
    with pytest.raises(RulesError) as error:
        read_rules(text)
    assert str(error.value) == line


@pytest.mark.parametrize("text", ["{", "{]}"])
def test_invalid_yaml_is_refused(text: str) -> None:
    with pytest.raises(RulesError, match=r"^--eligibility: line 1, column \d: .*; correct the YAML there$"):
        read_rules(text)
