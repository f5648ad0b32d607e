"""Keeps the import paths of earlier releases working: a moved module can still be imported by its old name."""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

_ADAPTERS = {
    **{name: f"{name}.adapter" for name in ("jax", "keras", "lightning", "sklearn", "torch", "transformers")},
    "torch_api": "torch.api",
    "torch_many": "torch.many",
    # A silo's stored state may name classes of these two.
    "lasting.attributes": "inferred.attributes",
    "lasting.lightning_epochs": "inferred.lightning.epochs",
}
_CONTRACTS = {
    **{name: name for name in ("exit_codes", "job_code", "job_states", "kept_files", "pinned_keys", "script_command")},
    **{name: name for name in ("protocol_features", "silo_causes", "silo_rows", "snapshot_types", "trial_messages")},
    "baselines": "gain_baselines",
    "closing": "closing_round",
    "continuing": "continued_job",
    "failure": "failure_report",
    "patience": "absence_timeout",
    "subgroups": "subgroup_levels",
    "table_variable": "table_environment",
    "tried_analysis": "analysis_trial_result",
}
# Folders that are gone. Each is imported as an empty package, because Python sets its modules as its attributes.
DISSOLVED = ("umbel.client.adapters", "umbel.sdk.adapters", "umbel.sdk.adapters.lasting")
MOVED = {
    "umbel.aggregation.strategies": "umbel.algorithms",
    **{
        f"umbel.aggregation.strategies.{name}": f"umbel.algorithms.{name}"
        for name in ("adaptive", "fedavg", "fednova", "momentum", "qfedavg", "stateful")
    },
    "umbel.analytics.earlier": "umbel.analytics.earlier_results",
    "umbel.analytics.reading": "umbel.tables.dataframe",
    "umbel.analytics.stock": "umbel.analytics.driver",
    "umbel.analytics.tables": "umbel.tables",
    "umbel.analytics.tables.survey": "umbel.tables.overview",
    "umbel.cli.errors": "umbel.errors",
    "umbel.cli.notebook": "umbel.api",
    **{f"umbel.client.{name}": f"umbel.sdk.{name}" for name in ("api", "context", "many", "proximal")},
    **{
        f"umbel.client.adapters.{name}": f"umbel.frameworks.{_ADAPTERS[name]}"
        for name in ("jax", "keras", "sklearn", "torch", "torch_many")
    },
    **{f"umbel.{name}": f"umbel.common.{name}" for name in ("backoff", "files", "imports", "kept_log")},
    **{
        f"umbel.{name}": f"umbel.common.contracts.{_CONTRACTS[name]}"
        for name in ("continuing", "exit_codes", "pinned_keys")
    },
    **{f"umbel.sdk.adapters.{old}": f"umbel.frameworks.{new}" for old, new in _ADAPTERS.items()},
    "umbel.report.analysis": "umbel.analytics.report",
    "umbel.report.analysis.described": "umbel.analytics.report.describe_tables",
    "umbel.report.analysis.modelled": "umbel.analytics.report.model_tables",
    "umbel.values": "umbel.common.values",
    # An editable installation of 0.6.0 or earlier still has these two in its entry points.
    "umbel.wire.grpc_transport": "umbel.wire.grpc.transport",
    "umbel.wire.http_transport": "umbel.wire.http.transport",
    "umbel.wire.layout": "umbel.tensors.layout",
    # Moved after 0.4.0.
    "umbel.analytics.disclosure": "umbel.analytics.exact",
    "umbel.analytics.disclosure.models": "umbel.analytics.leverage.model_check",
    "umbel.analytics.disclosure.span": "umbel.analytics.leverage.span",
    "umbel.analytics.disclosure.variation": "umbel.analytics.models.variation",
    "umbel.analytics.describe.linked_tables": "umbel.analytics.exact.linked_tables",
    "umbel.analytics.describe.step": "umbel.analytics.exact.describe",
    "umbel.analytics.earlier.prediction": "umbel.analytics.models.prediction",
    "umbel.analytics.earlier_results.prediction": "umbel.analytics.models.prediction",
    "umbel.analytics.thresholds": "umbel.manifest.thresholds",
    "umbel.client.usercode.breakpoints": "umbel.client.environment.breakpoints",
    "umbel.common.lifeline": "umbel.common.processes.lifeline",
    "umbel.common.process_start": "umbel.common.processes.process_start",
    "umbel.energy": "umbel.report.energy",
    "umbel.energy.grids": "umbel.report.energy.settings",
    "umbel.lifeline": "umbel.common.processes.lifeline",
    "umbel.manifest.analysis_checks": "umbel.manifest.checks.analysis",
    **{
        f"umbel.manifest.{name}": f"umbel.manifest.checks.{name}"
        for name in ("compatibility", "programs", "risks", "roles", "scripts")
    },
    "umbel.manifest.protection": "umbel.manifest.checks.privacy_conflicts",
    "umbel.manifest.rules": "umbel.manifest.strategies",
    "umbel.privacy.server": "umbel.aggregation.member_dp",
    "umbel.privacy.silo": "umbel.core.example_dp",
    "umbel.runner.planning.preflight": "umbel.runner.planning.option_checks",
    "umbel.tracking": "umbel.server.tracking",
    **{f"umbel.wire.{name}": f"umbel.common.processes.{name}" for name in ("child", "forks", "orphans", "spawn")},
    # Merged into their only callers after 0.4.0.
    "umbel.analytics.describe.few_values": "umbel.analytics.exact.describe",
    "umbel.client.upload_time": "umbel.client.work.task_transfers",
    "umbel.core.receipts": "umbel.core.coordinator",
    "umbel.frameworks.common.declared_data": "umbel.frameworks.common.examples",
    "umbel.frameworks.torch.dp_sgd.noise": "umbel.frameworks.torch.dp_sgd.training",
    "umbel.frameworks.transformers.reference_model": "umbel.frameworks.transformers.adapter",
    "umbel.rounds.failure_causes": "umbel.rounds.transitions",
    "umbel.rounds.members.pace": "umbel.rounds.members.pool_membership",
    "umbel.runner.simulated.tracked": "umbel.runner.simulated.simulation",
    "umbel.server.starting": "umbel.server.job_server",
    "umbel.simulation.counting": "umbel.simulation.one_by_one",
    "umbel.simulation.spread": "umbel.simulation.details",
    # Renamed after 0.5.0.
    "umbel.aggregation.member_noise": "umbel.aggregation.member_dp",
    "umbel.aggregation.words": "umbel.aggregation.fixed_point",
    "umbel.client.link": "umbel.client.protocol.current_link",
    "umbel.client.ranks.meeting": "umbel.client.ranks.rendezvous",
    "umbel.client.session": "umbel.client.connection.member",
    "umbel.core.residual": "umbel.core.topk_error_feedback",
    "umbel.core.silo_half": "umbel.core.algorithm_silo",
    "umbel.core.silo_noise": "umbel.core.example_dp",
    "umbel.manifest.fields.whole": "umbel.manifest.fields.job",
    "umbel.manifest.notation": "umbel.manifest.yaml_io",
    "umbel.manifest.translate": "umbel.manifest.pydantic_errors",
    "umbel.masking": "umbel.secure_aggregation",
    "umbel.privacy.budget": "umbel.privacy.rdp_accountant",
    "umbel.privacy.tight": "umbel.privacy.pld_accountant",
    "umbel.rounds.terms": "umbel.rounds.settings",
    # Moved after 0.9.0.
    **{f"umbel.common.{old}": f"umbel.common.contracts.{new}" for old, new in _CONTRACTS.items()},
}


def new_name(name: str) -> str | None:
    """Returns today's name of a moved module. The modules of a moved package move with it, unless they are listed."""
    if name in MOVED or "." not in name:
        return MOVED.get(name)
    package, _, last = name.rpartition(".")
    moved = new_name(package)
    return moved and f"{moved}.{last}"


class Aliases:
    """A finder and loader for `sys.meta_path`. Both names give the same module, and therefore the same classes."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name in DISSOLVED:
            return ModuleSpec(name, None, is_package=True)
        moved = new_name(name)
        return ModuleSpec(name, self) if moved and importlib.util.find_spec(moved) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(str(new_name(module.__name__)))
