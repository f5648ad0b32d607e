"""Creates the simulator of a job, with the initial model that a server would use."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from pathlib import Path

from umbel.aggregation.metric_total import UNBOUNDED
from umbel.aggregation.single_updates import SingleUpdateStrategy
from umbel.algorithms import with_forces
from umbel.algorithms.algorithm import Algorithm
from umbel.client import initial
from umbel.client.roles import JobCode, ModelMaker, ModelRequest
from umbel.core import example_dp
from umbel.core.global_model import GlobalModel
from umbel.core.silo_state import State
from umbel.core.task_batch import Bytes, JoinedJob, TaskBatch
from umbel.sdk.api import Client, Unsupported
from umbel.sdk.gpu_queue import has_broken_gpu
from umbel.sdk.metric_rules import MetricRules
from umbel.secure_aggregation.server_side import aggregation_of
from umbel.server import initial_model
from umbel.simulation import scripted_silos
from umbel.simulation.baselines import MODEL, Baseline, CentralBaseline, LocalBaseline
from umbel.simulation.client_copies import copier
from umbel.simulation.client_store import ClientStore
from umbel.simulation.clients import ClientError, Clients, fault_of
from umbel.simulation.dry_run import dry_run
from umbel.simulation.executors.machines import ALONE, Machines
from umbel.simulation.executors.remote_clients import RemoteClients
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.settings import SimulationPlan
from umbel.simulation.simulator import Simulator
from umbel.tensors import allocator, codecs
from umbel.tensors.frozen import difference
from umbel.tensors.layout import Array, Layout, matches
from umbel.tensors.placeholder import is_placeholder

NOT_PRIVATE = "NOT PRIVATE: a simulation draws its noise from the job's seed; only real runs keep it secret"


def create_simulator(
    code: JobCode,
    plan: SimulationPlan,
    folder: Path,
    complain: Callable[[str], None],
    machines: Machines = ALONE,
    *,
    stored: Collection[str] = (),
) -> Simulator | Baseline:
    """Makes the simulator or the baseline for a plan. Raises ClientError, InitialModelError, ModelUriError or
    LayoutError.

    Args:
        folder: The folder for what the clients keep on disk.
        complain: A function that gets the text of each fault in a client's code.
        machines: Where the clients train.
        stored: See `ModelRequest`.
    """
    allocator.keep_freed_for_training()
    spec = plan.job.spec
    if spec.app.script:
        scripted_silos.refuse_settings(plan, spread=machines.workers > 1 or bool(machines.dask))
    maker = code.make_model_maker(ModelRequest({} if plan.baseline else initial_model.training_of(plan.job), stored))
    local = spec.model.local_parameters
    if spec.model.initial.from_ == "Checkpoint":
        loaded_model, own = _from_checkpoint(maker, plan, complain)
        _check_job(maker, plan, loaded_model, made=bool(own))
    else:
        client_model = _call_initial(maker, plan)
        _check_job(maker, plan, file=None, made=True)
        loaded_model = initial_model.LoadedModel(
            client_model.arrays, client_model.buffers, client_model.frozen, settings=client_model.settings
        )
        own = client_model.arrays
    private = {name: array.copy() for name, array in own.items() if matches(name, local)}
    shared = {name: array for name, array in loaded_model.arrays.items() if not matches(name, local)}
    if not shared:
        raise ClientError("spec.model.localParameters: matches every tensor; at least one tensor must be shared")
    own_private = _make_own_private(code.client, plan) if private and code.client else {}
    layout = loaded_model.layout(sorted(shared))  # in a server's order
    model = _pack_arrays(layout, shared)
    plan = replace(plan, script_rounds=maker.rounds, script_imports=maker.imported_elsewhere)
    plan = replace(plan, probes_script=maker.has_own_loop and not stored)
    if plan.silos or plan.settings.client_state.folders:
        plan = replace(plan, folder=folder / "silos")

    ranges = {metric.name: metric.range for metric in spec.metrics}
    job = JoinedJob(
        uid="",
        seed=spec.seed,
        config={},
        model=layout,
        local_parameters=tuple(local),
        ranges=ranges,
        parameters=dict(spec.strategy.parameters),
    )
    job = replace(job, starts_from_file=spec.model.initial.uri is not None)
    job = replace(job, metric_rules=MetricRules.of(plan.job))
    job = replace(job, directions={it.name: it.evident_direction for it in spec.metrics if it.evident_direction})

    def clients(job: JoinedJob) -> Clients:
        return _after_dry_run(machines.clients(code, plan, job, folder), model, own_private.get(plan.name(0), private))

    if plan.baseline == "central":
        return CentralBaseline(plan, clients(job), model, complain)
    if plan.baseline == "local":
        own_models = {silo: {**state, MODEL: model} for silo, state in own_private.items()}
        models = ClientStore(plan, {**private, MODEL: model}, folder, own_models)
        return LocalBaseline(plan, clients(job), model, complain, models)
    plan = replace(plan, job=with_forces(plan.job))
    server = aggregation_of(plan.job).model(layout, model, simulated=True)
    store = ClientStore(plan, private, folder, own_private)
    job = _with_server_settings(job, plan, server)
    if job.noise is not None and code.client:  # a script checks itself when it starts
        _check_dp_sgd(code.client, plan, job)
    if server.noise is not None:
        complain(NOT_PRIVATE)
    return Simulator(
        plan=plan, clients=clients(job), server=server, store=store, complain=complain, columns=loaded_model.columns
    )


def _check_job(maker: ModelMaker, plan: SimulationPlan, file: initial_model.LoadedModel | None, made: bool) -> None:
    """Checks that the client can train in this job.

    Args:
        made: Whether the client's ``initial`` has created a model.

    Raises:
        ClientError: The client does not fit the job.
    """
    spec = plan.job.spec
    if plan.baseline:
        if made and spec.evaluation.initial and spec.rounds.total:
            try:
                maker.check_initial_evaluation()
            except Unsupported as error:
                raise ClientError(str(error)) from error
        return
    training = initial_model.training_of(plan.job, file)
    try:
        initial.check_job(maker, training, spec.seed, spec.settings().common, spec.model.local_parameters, made=made)
    except initial.JobRefused as error:
        raise ClientError(str(error) if error.manifest_field else f"spec.app.client: {error}") from error
    except (Exception, SystemExit) as error:
        raise ClientError(f"spec.app.client: {fault_of('initial', error)}") from error


def _check_dp_sgd(app: Client, plan: SimulationPlan, job: JoinedJob) -> None:
    """Checks that Umbel can train this client by DP-SGD. Other faults are left for the rounds to report.

    Raises:
        ClientError: The client does not support DP-SGD.
    """
    assert job.noise is not None
    one = OneByOne(app, plan, job)
    name = plan.name(0)
    try:
        example_dp.check(one.client(name), job.noise, one.context(name))
    except Unsupported as error:
        raise ClientError(str(error)) from error
    except Exception as error:
        if has_broken_gpu(error):  # the rounds would blame another client
            raise ClientError(f"{name}: {fault_of('fit', error)}") from error


def _with_server_settings(job: JoinedJob, plan: SimulationPlan, server: GlobalModel) -> JoinedJob:
    """Adds what a server would tell its silos about the strategy and the network."""
    spec = plan.job.spec
    scalars = sorted(server.strategy.scalars)
    return replace(
        job,
        ranges={**dict.fromkeys(scalars, UNBOUNDED), **job.ranges},
        metric_rules=replace(job.metric_rules, strategy_scalars=scalars),
        algorithm=spec.strategy.name if isinstance(server.strategy, Algorithm) else "",
        parameters=dict(server.strategy.parameters),
        broadcasts=server.query.broadcasts,
        replies=server.query.replies,
        codec=codecs.named(spec.compression.updates),
        model_differences=spec.compression.model == "Int4",
        max_abs=spec.limits.max_abs,
        weight=int(server.strategy.uniform),
        weights=dict(server.weights or {}),
        single_updates=isinstance(server.strategy, SingleUpdateStrategy),
        noise=server.noise if server.noise and server.noise.terms.in_silos else None,
    )


def _after_dry_run(clients: OneByOne | RemoteClients, model: Bytes, private: State) -> Clients:
    """Gives the first client a dry run. It gets the model as a row, which no process keeps for later work."""
    work = TaskBatch(
        model=model[None],
        version=0,
        round=1,
        silos=[clients.plan.name(0)],
        shares=[1.0],
        parameters=clients.job.parameters,
        states=[private],
    )
    try:
        clients.partitions = dry_run(clients, work) if isinstance(clients, OneByOne) else clients.dry_run(work)
    except BaseException:
        clients.close()
        raise
    return clients


def _from_checkpoint(
    maker: ModelMaker, plan: SimulationPlan, complain: Callable[[str], None]
) -> tuple[initial_model.LoadedModel, dict[str, Array]]:
    """Returns the file's model as a server reads it, and the app's own arrays if they are needed."""
    model = plan.job.spec.model
    with initial_model.opened(str(model.initial.uri)) as found:
        initial_model.check_names(found, plan.job)
        try:
            client_model = _call_initial(maker, plan)
        except ClientError as error:
            if model.local_parameters or found.frozen:
                raise
            if not (found.marked or isinstance(error.__cause__, Unsupported)):
                complain(initial_model.without_app(found, plan.job, str(error)))
            return replace(found, settings=""), {}  # they are another job's
        if is_placeholder(client_model.arrays):
            return replace(found, settings=""), {}
        fault = difference(found.frozen, client_model.frozen)
        if fault:  # a real silo checks this
            raise ClientError(f"spec.model.initial: {fault}")
        try:
            converted, expected = initial.converted(maker, () if found.marked else found.files)
        except initial.JobRefused as error:
            raise ClientError(str(error)) from None
    of_app = initial_model.LoadedModel(
        converted or {}, client_model.buffers, client_model.frozen, aliases=client_model.aliases
    )
    of_app = replace(of_app, settings=client_model.settings)
    of_app = replace(
        of_app,
        specs=client_model.specs,
        tied=client_model.tied,
        all_names=client_model.all_names if converted is None else (),
    )
    found = initial_model.fitted(found, replace(of_app, expected=expected and not client_model.private))
    if found.warning:
        complain(found.warning)
    return found, client_model.arrays


def _make_own_private(app: Client, plan: SimulationPlan) -> dict[str, State]:
    """Returns the first private parameters of each silo that has its own config. Raises ClientError.

    A real silo calls `initial` with that config, which may set the values or the size of its head.
    """
    local = plan.job.spec.model.local_parameters
    new_app = copier(app)  # a client may keep the model that it has built
    states: dict[str, State] = {}
    for silo in (silo for silo in plan.job.spec.silos if silo.config and silo.name in plan.silos):
        try:
            client_model = _call_initial(new_app(), plan, silo.name)
        except ClientError as error:
            raise ClientError(f"{error}; this occurred with the config of {silo.name}") from error
        states[silo.name] = {name: array.copy() for name, array in client_model.arrays.items() if matches(name, local)}
    return states


def _call_initial(app: initial.MakesModel, plan: SimulationPlan, silo: str = "") -> initial.InitialModel:
    """Calls the client's `initial`, with the common config or with that of a ``silo``. Raises ClientError."""
    spec = plan.job.spec
    config = plan.config.of(silo) if silo else spec.settings().common
    try:
        return initial.make(app, spec.seed, dict(config), spec.model.local_parameters)
    except (initial.InitialError, Unsupported) as error:
        raise ClientError(str(error) if error.manifest_field else f"spec.app.client: {error}") from error
    except (Exception, SystemExit) as error:
        raise ClientError(f"spec.app.client: {fault_of('initial', error)}") from error


def _pack_arrays(layout: Layout, arrays: Mapping[str, Array]) -> Bytes:
    packed = layout.empty()
    layout.pack(arrays, packed)
    return packed
