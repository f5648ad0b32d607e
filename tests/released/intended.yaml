# How today differs on purpose from each of the last two releases, in what an administrator sees. `lines` are patterns
# for what `hack/surface.py --rights` and `--behavior` print. Each has to match, and nothing else may be printed.
#
# An upgrade has no steps beyond installing the release. So a reason has to be one of these: a result was wrong, a wait
# lost work, or a run broke a promise to a silo. Or the difference only adds something that nobody has to act on, or
# undoes a change that had no such reason.

53a4aca3:  # 0.6.0
  rights:
    - reason: Adds only. `umbel status` says whether a status is up to date, and nobody new is bound to a role.
      lines: &lease
        - "+ umbel-hub: ClusterRole umbel-silo-reader may get leases.coordination.k8s.io umbel-operator"
    - reason: Adds only. The agent removes the pod of a snapshot, also after its dataset has left the site file.
      lines:
        - "+ umbel-silo: Role umbel-agent may delete pods"
  behavior:
    - reason: >-
        0.7.0 made a job user 0 under rootless podman, to save a copy of each image. That was no valid reason, but going
        back would change the user a second time.
      lines:
        - "- one-machine, podman: --user=1000:1000"
        - "- one-machine, podman: --userns=keep-id"
        - "+ one-machine, podman: --user=0:0"
        - "+ one-machine, podman: --userns=host"
    - reason: A broken promise. Apptainer mounted what its configuration or a shell named, beside the dataset.
      lines:
        - "+ configure-a-silo, slurm: --no-mount=hostfs"
        - "+ configure-a-silo, slurm: unset"
        - "+ configure-a-silo, slurm: APPTAINER_BIND*"
        - "+ configure-a-silo, slurm: APPTAINER_MOUNT"
        - "+ configure-a-silo, slurm: SINGULARITY_BIND*"
        - "+ configure-a-silo, slurm: SINGULARITY_MOUNT"
        - "+ configure-a-silo, slurm: umbel: clearing Apptainer's mounts has failed; *"
    - reason: A broken promise. A container could be less confined than the manual says, so the probe now looks first.
      lines:
        - "+ one-machine, *: machine"
        - "+ one-machine, *: /run/umbel/runner.sock"
        - "+ configure-a-silo, slurm: python3"
        - "+ configure-a-silo, slurm: -[IS]"
        - "+ configure-a-silo, slurm: slurm"
        - "+ configure-a-silo, slurm: */state/umbel-probe.json"
    - reason: A broken promise. Another user's podman or Apptainer does not show the clients, which would count as ended.
      lines:
        - "- one-machine, podman: another user may uninstall"
        - "+ one-machine, podman: another user may not uninstall"
        - "- one-machine, apptainer: another user may uninstall"
        - "+ one-machine, apptainer: another user may not uninstall"

b9f42743:  # 0.7.0
  rights:
    - reason: Undoes a binding that hardened clusters forbid. `rbac.heartbeatReaders` still makes it.
      lines:
        - "- umbel-hub: Role umbel-heartbeat-reader may get leases.coordination.k8s.io umbel-operator"
        - "- umbel-hub: RoleBinding umbel-heartbeat-reader gives umbel-heartbeat-reader to Group system:authenticated"
    - reason: Takes the place of that binding. Authors have this role already.
      lines: *lease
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
