"""What the server and `umbel build` decide about a failed `initial` does not depend on the error's words."""

import copy

import pytest

import umbel
from umbel.client.initial import InitialError
from umbel.client.loader import LoadError, load
from umbel.common.contracts.error_lines import find_values
from umbel.common.contracts.failure_codes import PRIVATE_NO_OPACUS
from umbel.common.contracts.initial_fault import InitialFault
from umbel.sdk.api import ScriptFailed, Unsuitable, WrongResult
from umbel.server.initial_process import fault_of_app

# All but the first have the words by which 0.11 decided.
WORDINGS = ("no good", "spec.app.args raised ImportError", "`initial` and spec.model.localParameters: no module 'a'")


def after_script(exception: str) -> Exception:
    error = Unsuitable("", field="spec.app.script")
    error.__context__ = ScriptFailed("")
    vars(error.__context__)["exception"] = f"{exception} in train.py, line 1"
    return error


@pytest.mark.parametrize("words", WORDINGS)
@pytest.mark.parametrize(
    ("error", "field", "blames_app", "is_import"),
    [
        (KeyError(), "spec.app.client", True, False),
        (ImportError(), "spec.app.client", True, True),
        (InitialError(), "spec.app.client", True, False),
        (InitialError(field="spec.model.localParameters"), "spec.model.localParameters", False, False),
        (after_script("KeyError"), "spec.app.script", True, False),
        (after_script("ModuleNotFoundError"), "spec.app.script", True, True),
        (WrongResult(PRIVATE_NO_OPACUS), "", False, True),
    ],
)
def test_rewording_changes_no_decision(
    capsys: pytest.CaptureFixture[str], words: str, error: Exception, field: str, blames_app: bool, is_import: bool
) -> None:
    InitialFault.of(error).report(words)
    stderr = capsys.readouterr().err
    assert fault_of_app(stderr, 1) == (words, field)
    assert capsys.readouterr().err == "", "the values are not passed on to people"
    in_build_log = InitialFault.read("".join(f"#9 0.4 {line}\n" for line in stderr.splitlines()))
    assert in_build_log is not None
    assert (in_build_log.blames_app, in_build_log.is_import) == (blames_app, is_import)


def test_the_loader_gives_its_field_and_a_failed_import() -> None:
    with pytest.raises(LoadError, match=r"^spec\.app\.client: nowhere:app: ") as raised:
        load("nowhere:app")
    assert InitialFault.of(raised.value) == InitialFault("spec.app.client", is_import=True)


def test_an_error_keeps_its_field_on_the_way_from_a_worker() -> None:
    error = copy.copy(Unsuitable("is wrong", field="spec.metrics"))  # by __reduce__, as pickle does
    assert (error.manifest_field, str(error)) == ("spec.metrics", "spec.metrics: is wrong")


@pytest.mark.parametrize("line", ["", "{", "[[1, 2]]", "7", '{"initialFault": {"field": 1}}'])
def test_malformed_values_are_ignored(line: str) -> None:
    assert InitialFault.read(f"umbel-values: {line}\n") is None


def test_unknown_values_are_kept() -> None:
    assert find_values('umbel-values: {"later": 1}\numbel: fault') == {"later": 1}


def test_a_users_subclass_of_unsupported_keeps_its_own_attributes() -> None:
    class MissingColumn(umbel.Unsupported):
        def __init__(self, field: str) -> None:
            super().__init__(f"this silo lacks {field}")
            self.field, self.fault = field, "missing"

    assert str(MissingColumn("age")) == "this silo lacks age"
