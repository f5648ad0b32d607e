"""The running agent. Start with `agent`, and then `worker`.

agent          watches the hub, and has a worker for each FederatedClient
worker         observes one client, decides, acts, and reports
decider        gathers what the policy needs for a decision, and records the decision
without_hub    applies the policy while the hub cannot be reached
heartbeat      tells the hub that the agent is alive
metrics        the agent's metrics, which `lateness` and `budget_gauges` keep up to date
"""
