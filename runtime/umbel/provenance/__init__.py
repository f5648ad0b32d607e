"""Provenance records, which are stored next to each model and describe how it was trained. Start with `record`.

A job's server keeps an `origin`. The code that delivers a model adds the history and the model's digest to form the
`record`. `record_file` writes the record next to the model, and checks a model against it. `data_digest` says which
data a silo has used; only that silo's copy of the record has it.
"""
