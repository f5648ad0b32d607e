"""Secure aggregation (Bonawitz et al. 2017): both sides of the protocol, without IO or a clock.

The server needs only the sum of the updates, but a single update can reveal a silo's data. So each silo adds random
masks to its update. The masks that two silos share cancel in the sum, and the others are removed at the end.

This package promises two things. The server learns the sum and no single update. And the model has the same bits as
without secure aggregation, because each silo weights and rounds its update as the server otherwise would.
docs/privacy/secure-aggregation.md has the exceptions.

Code outside this package does not ask whether a job has secure aggregation. `server_side` has the interface that the
server and the simulation call, and `umbel.client.aggregation` has that of the silo. Behind them, `rounds` and
`server_sum` run the protocol at the server, and `silo` and `silo_sum` run it in a silo.
"""
