"""Adapters between ML frameworks and the engine. The engine never imports this package.

Each framework has a lazily imported subpackage. Its ``adapter`` builds a client from the functions passed to
`federate`. The layers, from the top:

- `lightning`, `transformers`: the adapters for trainers, which build on the torch adapter
- `torch`, `keras`, `jax`, `sklearn`, `flower`: the other adapters
- `trainer_hooks`: connects a trainer to the round, whether an adapter or the user created it
- `inferred`: finds the state that a script keeps outside its model; frozen
- `common`: code shared by all adapters

Start with `common.adapter`.
"""
