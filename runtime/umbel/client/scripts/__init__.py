"""Runs spec.app.script in a separate process, and wraps it as a client.

Start with `client`.

A silo, a simulation and the server all do this in the same way. Scripts share no modules, random generators or files.

client       turns each call of a `Client` into a task for the script
process      starts the script's process, and passes tasks and tensors to it
start        the first message to that process
__main__     entry point of that process, in which `umbel.script` runs
"""
