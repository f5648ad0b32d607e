"""The log levels of operator, agent and server, and how the operator passes its level to a server."""

from typing import Final

LEVELS: Final = ("debug", "info", "warning", "error")  # from most to least verbose
DEFAULT: Final = "info"
VARIABLE: Final = "UMBEL_LOG_LEVEL"
# A key of the server's ConfigMap, and thus a file beside its manifest. Unlike an option or a variable, it can change
# without a restart of the pod.
FILE: Final = "log-level"
