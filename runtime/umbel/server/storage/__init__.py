"""Server storage for checkpoints, history and models. Start with `checkpoint_store`."""
