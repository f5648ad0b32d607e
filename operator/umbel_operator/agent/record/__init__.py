"""The silo's audit record: entries that are chained by hashes, and outlive jobs, pods and the agent."""
