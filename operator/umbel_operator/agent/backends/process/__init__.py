"""Runs clients as processes on the agent's own machine, as its user. Start with `process_client`.

launcher        starts a client under a small shell that records its exit status, and ends it
process_client  plans the actions for one client (no IO)
backend         observes the clients and executes the actions
"""
