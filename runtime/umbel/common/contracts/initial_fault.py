"""Why a process could not load the job's code or make its initial model. The server and the commands decide by it."""

import sys
from typing import NamedTuple

from umbel.common.contracts.error_lines import ERROR, find_values, print_values
from umbel.common.contracts.failure_codes import PRIVATE_NO_OPACUS
from umbel.common.contracts.failure_report import code_of, exception_text
from umbel.errors import FieldError, UmbelError


class InitialFault(NamedTuple):
    """The values that accompany the error's line.

    Attributes:
        field: The manifest's field that the error names, or "".
        code: The name of the error's `FailureCode`, or "".
        is_import: Whether a module could not be imported.
    """

    field: str = ""
    code: str = ""
    is_import: bool = False

    @classmethod
    def of(cls, error: BaseException) -> InitialFault:
        code = code_of(error)
        # The exception of a script, which has a process of its own, is known only by its type's name.
        of_script = exception_text(error.__context__) if isinstance(error.__context__, UmbelError) else ""
        is_import = (
            isinstance(error.__cause__ if isinstance(error, UmbelError) else error, ImportError)
            or of_script.partition(" ")[0] in (ImportError.__name__, ModuleNotFoundError.__name__)
            or code is PRIVATE_NO_OPACUS
        )
        return cls(error.manifest_field if isinstance(error, FieldError) else "", code.name if code else "", is_import)

    @classmethod
    def read(cls, output: str) -> InitialFault | None:
        """Returns the last fault in a process's output, or None if it has reported none."""
        match find_values(output).get("initialFault"):
            case {"field": str(field), "code": str(code), "is_import": bool(is_import)}:
                return cls(field, code, is_import)
        return None

    @property
    def blames_app(self) -> bool:
        """Whether the job's code has failed, as opposed to being refused, or not fitting another field."""
        return not self.code and (not self.field or self.field.startswith("spec.app."))

    def report(self, text: str) -> None:
        """Prints the values, and then the text as one line, since some readers show only the last line."""
        print_values(initialFault=self._asdict())
        print(ERROR + " ".join(text.split()), file=sys.stderr)
