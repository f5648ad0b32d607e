"""Runs spec.app.script in a separate process, in each of the roles of `umbel.client.roles`.

Start with `code`. `sample` runs the script for the initial model, and `client` trains it in a real or a simulated silo.
Scripts share no modules, random generators or files.
"""
