"""The settings of a job that runs until a test ends it."""

ENDLESS = 100_000  # rounds of a job that the test ends
