"""Turns an engine's error into one message with a remedy. Pure."""

import re

from umbel_operator.agent.values.printable import printable

REMEDIES = {  # by a pattern in the engine's output; the first that matches counts
    r"insufficient UIDs or GIDs|no subuid ranges|new[ug]idmap": (
        "install newuidmap, give the agent's user ranges in /etc/subuid and /etc/subgid, "
        "and run `podman system migrate`"
    ),
    r"unresolvable CDI devices|additionalGids": (
        "describe the GPUs with `nvidia-ctk cdi generate`; before podman 5.1, "
        "add `--feature-flag no-additional-gids-for-device-nodes`"
    ),
    r"stat \S+/gpu=": "GPUs need podman 4.1 or newer; on Ubuntu 22.04, use Docker",
    r"could not select device driver": "install NVIDIA's Container Toolkit, and restart Docker",
    r"exec (\S+|user process caused): operation not permitted": (
        "Docker from the snap starts nothing with no-new-privileges; install your distribution's Docker, or podman"
    ),
    r"python3.*(not found|no such file)": "the image has no python3; use an image built by `umbel build`",
    r"(mount|stat).*permission denied": (
        "let the agent's user read that path. If Docker has userns-remap, add --userns=host to "
        "process.container.options"
    ),
}
FOR_A_START = "check process.container in the site file, the engine's settings, and that `umbel build` made the image"
FOR_A_PULL = "the job's author must push it, or this machine's administrator must log in to the registry"
FOR_A_LOADED_IMAGE = (
    "An image transferred with `save` and `load` loses its digest: set its ID in process.container.images"
)
LAST_LINES = 3


def explain(fault: str, output: str, usual_remedy: str) -> str:
    """Returns the ``fault`` with the last lines of the engine's ``output``, and what to do."""
    lines = [line.strip() for line in output.splitlines() if line.strip() and "--help'" not in line]
    lines = [line for line in lines if "level=warning" not in line] or lines
    remedies = (remedy for pattern, remedy in REMEDIES.items() if re.search(pattern, output, re.IGNORECASE))
    cause = f" ({printable(' '.join(lines[-LAST_LINES:])[-1000:])})" if lines else ""
    return f"{fault}{cause}; {next(remedies, usual_remedy)}"
