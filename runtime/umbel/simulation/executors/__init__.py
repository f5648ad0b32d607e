"""Where virtual clients run: in worker processes or on a Dask cluster. Begin at `executor`."""
