"""Secure aggregation (Bonawitz et al. 2017): both sides of the protocol, without IO or a clock.

Start with `server_side`.

The server needs only the sum of the updates, but a single update can reveal a silo's data. So each silo adds random
masks to its update. The masks that two silos share cancel in the sum, and the others are removed at the end.

This package gives two guarantees. The server learns the sum and no single update. And the model is bit-identical to one
trained without secure aggregation, because each silo weights and rounds its update as the server otherwise would.
docs/privacy/secure-aggregation.md has the exceptions.

Code outside this package does not ask whether a job has secure aggregation. `server_side` has the interface that the
server and the simulation call, and `umbel.client.privacy.silo_aggregation` has the silo's interface. Behind them,
`masked_rounds` and `server_sum` run the protocol at the server, and `masking_silo` and `silo_sum` run it in a silo.

The code uses the terms of docs/reference/secure-aggregation-protocol.md:

    word        a 64-bit integer; whatever is summed is first encoded as a vector of words
    limb        one word of a long number, which is a number that needs several (see `carries`)
    context     the server's description of one sum: its kind, round, cohort and threshold
    subject     the SHA-256 of the model or question that the silos have worked on
    roll        the SHA-256 of the context and of all silos' public keys, like the transcript hash in TLS
    own mask    the paper's self mask, which comes from a seed of one silo
    pair mask   a mask that one silo adds and another subtracts; they derive it from their mask keys
    seal key    the key with which a silo encrypts shares for its peers
    survivors   the silos whose vectors are in the sum; the others are dropouts
"""
