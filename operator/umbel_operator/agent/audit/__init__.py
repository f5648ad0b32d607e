"""The silo's audit record: entries that are chained by hashes, and outlive jobs, pods and the agent.

Begin at `entries`.
"""

from umbel_operator.agent.audit.log import Audit

__all__ = ["Audit"]  # its import path in 0.4.0
