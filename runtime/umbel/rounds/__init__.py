"""The round engine, which decides when a round opens, closes or is abandoned. It does no IO and reads no clock.

Start with `engine`, which turns `events` into `actions`. `handlers` records each event in the `state`, and
`transitions` advances the job. `attempt` is one attempt at a round, and `members` tracks who can take part.

warnings  warnings for a running job
absences  counts the rounds that a silo was missing from
budget    decides whether the privacy budget allows another attempt
scripts   the end of a job with scripts, and its closing round
"""
