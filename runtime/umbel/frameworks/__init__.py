"""Connects the user's framework to the engine, which never imports this folder.

Each framework has a folder, which is imported only when it is used. Its ``adapter`` makes a client from the functions
that `federate` is given.

Begin at `common.adapter`.
"""
