"""The fields of a FederatedJob manifest, with their checks and defaults. Import them from `umbel.job`.

Begin at `fields.job`.
"""
