"""The silo's audit record: hash-chained entries that outlive jobs, pods and the agent.

Start with `entries`.
"""

from umbel_operator.agent.audit.log import Audit

__all__ = ["Audit"]  # its import path in 0.4.0
