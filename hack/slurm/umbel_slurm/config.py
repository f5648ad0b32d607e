"""Pure functions that make the configuration of one site."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

GRACE_SECONDS = 10  # the time that a preempted job has to end
KILL_SECONDS = 5  # between TERM and KILL otherwise
SILENCE_SECONDS = 10  # a node counts as down after this long without an answer
DEVICES = ("/dev/null", "/dev/zero")  # stand for a node's GPUs: every machine has them, and nobody can break them


@dataclass(frozen=True)
class Layout:
    """``cluster``: a name that is unique on this machine, because it marks the site's processes. ``accounting``: the
    ports of slurmdbd and of its database; None turns accounting off. ``gpus``: GPUs per node, two at most.
    ``forget_seconds``: how long the controller knows of a job that has ended. ``tracking``: the proctrack plugin.
    ``pgid`` sends a job's signals to its process group, and ``linuxproc`` to each of its processes.
    """

    cluster: str
    folder: Path
    user: str
    host: str
    controller_port: int
    node_ports: Sequence[int]
    cpus: int = 4
    accounting: tuple[int, int] | None = None
    gpus: int = 0
    forget_seconds: int = 300
    tracking: str = "pgid"

    @property
    def nodes(self) -> list[str]:
        return [f"n{number}" for number in range(1, len(self.node_ports) + 1)]

    @property
    def conf(self) -> Path:
        return self.folder / "slurm.conf"

    @property
    def munge_socket(self) -> Path:
        return self.folder / "munge.socket"


def slurm_conf(of: Layout) -> str:
    """Returns slurm.conf. Jobs in partition ``hi`` preempt those in the others, which are requeued or
    ended. Ordinary users do not see the partition ``hidden``.
    """
    d = of.folder
    gpus = f" Gres=gpu:{of.gpus}" if of.gpus else ""
    nodes = "".join(
        f"NodeName={name} NodeHostname={of.host} NodeAddr=127.0.0.1 Port={port} CPUs={of.cpus} RealMemory=8000{gpus}\n"
        for name, port in zip(of.nodes, of.node_ports, strict=True)
    )
    every = ",".join(of.nodes)
    return f"""\
ClusterName={of.cluster}
SlurmctldHost={of.host}(127.0.0.1)
SlurmctldPort={of.controller_port}
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
SlurmUser={of.user}
SlurmdUser={of.user}
AuthType=auth/munge
CredType=cred/munge
AuthInfo=socket={of.munge_socket},cred_expire=5
MpiDefault=none
ProctrackType=proctrack/{of.tracking}
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
SchedulerType=sched/backfill
SchedulerParameters=bf_interval=1,sched_interval=2,batch_sched_delay=0,sched_min_interval=0
JobAcctGatherType=jobacct_gather/none
{_storage(of)}
{"GresTypes=gpu" if of.gpus else ""}
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
SlurmctldParameters=preempt_send_user_signal
SlurmdParameters=config_overrides
MailProg=/bin/true
KillWait={KILL_SECONDS}
MinJobAge={of.forget_seconds}
ReturnToService=2
SlurmctldTimeout=30
SlurmdTimeout={SILENCE_SECONDS}
StateSaveLocation={d}/state
SlurmdSpoolDir={d}/spool-%n
SlurmctldPidFile={d}/slurmctld.pid
SlurmdPidFile={d}/slurmd-%n.pid
{nodes}PartitionName=DEFAULT Nodes={every} MaxTime=00:30:00 GraceTime={GRACE_SECONDS}
PartitionName=fl Default=YES PriorityTier=1 PreemptMode=REQUEUE
PartitionName=spare PriorityTier=1 PreemptMode=CANCEL
PartitionName=hidden PriorityTier=1 PreemptMode=CANCEL Hidden=YES
PartitionName=hi PriorityTier=10 PreemptMode=OFF
"""


def _storage(of: Layout) -> str:
    if of.accounting is None:
        return "AccountingStorageType=accounting_storage/none"
    return f"""\
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=127.0.0.1
AccountingStoragePort={of.accounting[0]}
AccountingStoragePass={of.munge_socket}"""


def gres_conf(of: Layout) -> str:
    return "".join(f"Name=gpu File={path}\n" for path in DEVICES[: of.gpus])


def slurmdbd_conf(of: Layout) -> str:
    assert of.accounting is not None
    port, database = of.accounting
    return f"""\
DbdHost={of.host}
DbdAddr=127.0.0.1
DbdPort={port}
SlurmUser={of.user}
AuthType=auth/munge
AuthInfo=socket={of.munge_socket}
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StoragePort={database}
StorageUser={of.user}
StoragePass=none
PidFile={of.folder}/slurmdbd.pid
"""
