"""The fields of a FederatedJob manifest, with their checks and defaults. Import them from `umbel.job`.

Start with `fields.job`. Most defaults are declared with their fields. `strategies` has the strategy defaults, and
`resolve` computes derived defaults, such as the quorum.
"""
