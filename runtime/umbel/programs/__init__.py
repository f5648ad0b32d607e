"""The processes in which the user's code of a program runs: one at the server, and one in each silo.

Begin at `at_server`.
"""
