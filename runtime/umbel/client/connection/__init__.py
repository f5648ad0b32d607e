"""A client's sessions with its server.

Start with `member`, which reconnects until the job has ended. `training_member` adds the messages of a training job.
"""
