"""The server's side of the comparison of code: the digests of its own files, and the warning about other code."""

from collections.abc import Collection, Mapping, Sequence
from functools import cache

from umbel.common.contracts import job_code

OTHER_CODE = "OtherCode"  # the kind of the warning
MAX_FILES = 2000  # so that the digests fit into one message
MAX_NAMED_SILOS = 10


@cache
def served_digests(reference: str, paths: Sequence[str]) -> Mapping[str, str]:
    """Returns those of the job's folder, which are read when the first silo asks. Code that is an installed package has
    none."""
    folder = job_code.job_folder(reference, paths)
    return dict(sorted(job_code.code_digests(folder).items())[:MAX_FILES]) if folder else {}


def name_silos(silos: Collection[str]) -> str:
    """Returns a list of silos for a warning, which is cut short if there are many."""
    names = sorted(silos)[:MAX_NAMED_SILOS]
    if len(silos) > len(names):
        names.append(f"{len(silos) - len(names)} more")
    return ", ".join(names)


def warn_of_other_code(silos: Collection[str]) -> dict[str, str]:
    """Returns the warning by its kind; nothing if there are no such silos."""
    if not silos:
        return {}
    return {
        OTHER_CODE: (
            f"the code in {name_silos(silos)} differs from the job's image; unless the change is intentional, the "
            "silo's administrator must install the current files, which are listed in the client's log"
        )
    }
