"""Tests of the Helm charts: rendered, and on a real node installed with nothing but Helm."""

from __future__ import annotations

import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
sys.path += [str(ROOT / "hack"), str(ROOT / "monitoring")]
