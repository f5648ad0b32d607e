"""What the server stores: checkpoints, history and models. Begin at `state_saver`."""
