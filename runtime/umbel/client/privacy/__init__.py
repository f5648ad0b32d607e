"""Enforces the privacy terms that the silo has approved: masks, noise and the budget. Start with `protection`."""
