"""Tests of the Helm charts: rendered, and on a real node installed with nothing but Helm."""

import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
sys.path += [str(ROOT / "hack"), str(ROOT / "monitoring")]
