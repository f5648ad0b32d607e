"""Pages and rules are made here from `monitoring/`, and tried with the real Prometheus and its promtool."""

import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
sys.path += [str(ROOT / "monitoring"), str(ROOT / "hack/cluster")]
