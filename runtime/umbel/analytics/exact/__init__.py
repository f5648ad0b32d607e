"""The rules of ``results: Exact``: small cells are hidden, and all other numbers have full precision.

Start with `describe`. It, `models` and `curves` are the steps.

A count can also follow from other numbers of its step. `cross_tables` and `linked_tables` hide the cells that would
give it, `outcome_check` refuses a model that would, and `term_tables` looks at a covariance matrix. `row_counts` and
`moments` hide the numbers that would give a model's few dropped rows.

Nothing else is promised. Two exact results that differ by one patient reveal that patient, so each site has to allow
them. docs/reference/disclosure.md lists what remains possible.
"""
