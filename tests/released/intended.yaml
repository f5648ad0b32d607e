# How today differs on purpose from each of the last two releases, in what an administrator sees. `lines` are patterns
# for what `hack/surface.py --rights` and `--behavior` print. Each has to match, and nothing else may be printed.
#
# A difference that somebody has to act on needs a gain for users as its reason, and a step in CHANGELOG.md.

d4062b39:  # 0.9.0
  rights:
    - reason: Only adds the lookup of a deleted job's volume for `continueFrom`. Without the right, only that waits.
      lines:
        - "+ umbel-hub: ClusterRole umbel-operator may list persistentvolumeclaims"
  behavior:
    - reason: A time limit lost work. Where Slurm signals every process, TERM killed the user's code.
      lines:
        - "- *, slurm: --signal=TERM@180"
        - "+ *, slurm: --signal=URG@180"
        - "+ *, slurm: trap * URG TERM INT; *"

547be614:  # 0.10.0
  rights: []
  behavior: []
