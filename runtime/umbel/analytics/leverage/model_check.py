"""The server's check that a fitted model reveals no small set of rows.

It asks about a matrix with these columns: the constant 1, those of the design, and the response.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np

from umbel.analytics.leverage import span
from umbel.analytics.models.survey import Parameters
from umbel.analytics.rows import Floats
from umbel.sdk.questions import ProgramError, Silos

# Which rows a question is about: as the model compares them, all together, weighted, or by the side of the response's
# mean on which they lie.
VIEWS = ("fitted", "pooled", "weighted", "above", "below")
FITTED, POOLED, WEIGHTED, ABOVE, BELOW = VIEWS


class ModelCheck:
    """The disclosure checks of one fitted model.

    A check that fails raises ProgramError. If ``min_count`` is 1, the job allows single rows to show, and nothing is
    checked. ``response`` is the mean of the response and any measure of its magnitude.
    """

    def __init__(
        self, silos: Silos, index: int, parameters: Parameters, min_count: int, response: tuple[float, float] = (0, 1)
    ) -> None:
        self._silos = silos
        self._index = index
        self._min_count = min_count
        self._names = ["", *parameters.names, ""]
        used = np.array([True, *parameters.active, True])
        self._centers = np.zeros(len(used))
        self._centers[used] = 0, *parameters.means, response[0]
        # One line for each column in use. The scale keeps fourth powers within the range of an answer.
        self._columns = np.eye(len(used))[used]
        self._columns[1:-1] = parameters.combinations @ self._columns[1:-1]
        self._columns /= np.array([1, *parameters.magnitudes, response[1]])[:, None]

    def terms(self, *, weighted: bool = False, hidden: Collection[str] = (), persons: bool = False) -> None:
        """Checks the right side of the formula, without ``hidden`` terms. With ``persons``, one can have many rows."""
        if self._min_count == 1:
            return
        columns = [index for index, name in enumerate(self._names[:-1]) if name not in hidden]
        exposure, terms = self._exposure(FITTED, columns)
        if exposure.few is not None:
            fault = f"fewer than {self._min_count} rows are singled out by {terms}, and the model would reveal them"
            raise ProgramError(f"{fault}; remove a term, or exclude these rows with `where`")
        # A large weight can give a row a leverage that its values alone do not.
        lone = exposure.lone or (weighted and self._exposure(WEIGHTED, columns)[0].lone)
        views = (FITTED, WEIGHTED) if weighted else (FITTED,)
        if lone or (persons and any(self._has_lone_person(view, columns) for view in views)):
            who = "row" if lone else "person"
            fault = f"a {who} has a leverage of {span.NEAR_ONE} or more, so the model would reveal its outcome"
            remedy = "declare a code as `missing`, take a logarithm, or exclude extreme values with `where`"
            raise ProgramError(f"{fault}; {remedy}")

    def _has_lone_person(self, view: str, columns: Sequence[int]) -> bool:
        chosen = self._columns[list(columns)]
        basis = span.orthonormal(self._products(view, chosen)["products"]) @ chosen
        return bool(
            self._silos.sum("lone_persons", step=self._index, view=view, centres=self._centers, basis=basis)["lone"]
        )

    def _products(self, view: str, basis: Floats) -> Mapping[str, Any]:
        return self._silos.sum("model_products", step=self._index, view=view, centres=self._centers, basis=basis)

    def _exposure(self, view: str, columns: Sequence[int], pairs: Floats | None = None) -> tuple[span.Exposure, str]:
        """Returns the small sets of rows that these columns isolate, and the names of the terms responsible.

        Args:
            pairs: The columns' pairwise products, if already known.
        """

        def ask(basis: Floats, measures: Sequence[Floats]) -> Mapping[str, Any]:
            payload = {"step": self._index, "view": view, "centres": self._centers}
            return self._silos.sum(
                "model_leverages", **payload, basis=basis @ chosen, measures=[measure @ chosen for measure in measures]
            )

        chosen = self._columns[list(columns)]
        pairs = self._products(view, chosen)["products"] if pairs is None else pairs
        exposure = span.find_exposure(ask, span.orthonormal(pairs), self._min_count)
        if exposure.few is None:
            return exposure, ""
        # Name the columns that take part in the revealing directions. The constant and the response have no name.
        shares = np.linalg.norm(exposure.few, axis=0) * np.sqrt(np.diag(pairs))
        involved = [index for index, share in zip(columns, shares, strict=True) if share > 1e-3 * shares.max()]
        names = [self._names[index] for index in involved]
        return exposure, ", ".join(filter(None, names)) or "the formula"
