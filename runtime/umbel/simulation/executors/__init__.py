"""Runs virtual clients in worker processes or on a Dask cluster. Start with `executor`."""
