"""The logic shared by simulations and deployments: the coordinator, the participant and the round record.

Start with `coordinator` for the server's side, and with `participant` for the silo's. `gain_keeper` decides which gains
are published.
"""
