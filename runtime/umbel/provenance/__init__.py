"""The record beside each model, which says how the model was made. Begin with `record`.

A job's server keeps an `origin`. Whoever hands out a model adds the history and the model's digest, and so gets the
`record`. `record_file` writes that beside the model, and checks a model against it.
`data_digest` says which data a silo has used; only that silo's copy of the record has it.
"""
