"""Holds a client to the terms that its silo has approved: masks, noise and the budget. Begin at `protection`."""
