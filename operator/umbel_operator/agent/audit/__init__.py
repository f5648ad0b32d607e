"""The silo's audit record: hash-chained entries that outlive jobs, pods and the agent.

Start with `entries`.
"""
