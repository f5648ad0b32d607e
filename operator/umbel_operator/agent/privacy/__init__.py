"""Grants a job its privacy terms, and debits the budget of its dataset. Start with `granting`."""
