"""The processes that run a program's user code: one at the server, and one in each silo.

Start with `at_server`.
"""
