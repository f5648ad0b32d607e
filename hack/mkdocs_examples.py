"""An extension of Griffe, which reads the docstrings for the Python reference.

A docstring here has one `Example:`. Griffe shows an interactive session as code only under the title `Examples:`.
"""

from typing import Any

import griffe


class Examples(griffe.Extension):
    def on_instance(self, *, obj: griffe.Object, **kwargs: Any) -> None:
        if obj.docstring:
            obj.docstring.value = obj.docstring.value.replace("\nExample:\n", "\nExamples:\n")
