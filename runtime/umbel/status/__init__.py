"""The typed model of what a job is doing, and why. The server, the hub and the commands share it.

Start with `server`. `reasons` and `job_reasons` have a row for each reason of a silo and of a job.
`decoder` reads a server's status, stored data and the messages of older peers.
"""
