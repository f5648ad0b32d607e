# How today differs on purpose from each of the last two releases, in what an administrator sees. `lines` are patterns
# for what `hack/surface.py --rights` and `--behavior` print. Each has to match, and nothing else may be printed.
#
# An upgrade has no steps beyond installing the release. So a reason has to be one of these: a result was wrong, a wait
# lost work, or a run broke a promise to a silo. Or the difference only adds something that nobody has to act on, or
# undoes a change that had no such reason.

b9f42743:  # 0.7.0
  rights:
    - reason: Undoes a binding that hardened clusters forbid. `rbac.heartbeatReaders` still makes it.
      lines:
        - "- umbel-hub: Role umbel-heartbeat-reader may get leases.coordination.k8s.io umbel-operator"
        - "- umbel-hub: RoleBinding umbel-heartbeat-reader gives umbel-heartbeat-reader to Group system:authenticated"
    - reason: Takes the place of that binding. Authors have this role already.
      lines:
        - "+ umbel-hub: ClusterRole umbel-silo-reader may get leases.coordination.k8s.io umbel-operator"
    - reason: Undoes a right that an agent needs only if a dataset has a database. Then it still has it.
      lines:
        - "- umbel-silo: Role umbel-agent may create pods"
  behavior:
    - reason: Undoes a cell of several words, which shifted the columns of kubectl, and the loss of a field.
      lines:
        - "- job of a script, *: Round reads 'N of at most N'"
        - "+ job of a script, *: Round reads 'N/N'"
        - "+ job of a script, Training: has status.round.expectedEnd"
    - reason: Undoes the loss of every proxy. Only one with a password is emptied, once the probe has found it.
      lines:
        - "- one-machine, *: --env=*_PROXY="
        - "- one-machine, *: --env=*_proxy="
    - reason: Undoes a refusal under sudo. Docker shows the same containers to every user.
      lines:
        - "- one-machine, docker: another user may not uninstall"
        - "+ one-machine, docker: another user may uninstall"
    - reason: Undoes the refusal of a name that iconv knows.
      lines:
        - "+ table of Stata: takes the encoding ANSI_X3.4-1968"
    - &notice-of-the-time-limit
      reason: A time limit lost work. Where Slurm signals every process, TERM killed the user's code.
      lines:
        - "- *, slurm: --signal=TERM@180"
        - "+ *, slurm: --signal=URG@180"
        - "+ *, slurm: trap * URG TERM INT; *"

8bcd2e04:  # 0.8.0
  rights: []
  behavior:
    - *notice-of-the-time-limit
