"""What an alert is, and the two forms it is written in: the chart's template, and rules for promtool.

Expressions and texts name a parameter as ``<<name>>``. The template refers to a value of the chart there, and the rules
contain the given value. ``<<forSeconds>>`` is the alert's ``for`` as a number.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

PARAMETER = re.compile(r"<<(\w+)>>")
ANNOTATION = re.compile(r"{{.*?}}")
FOLDER = "([A-Za-z0-9])$"  # the end of a prefix of addresses that needs a slash; one like `?page=` needs none
RUNBOOK_PREFIX = f'(regexReplaceAll "{FOLDER}" .Values.alerts.runbooks "${{1}}/")'
# An AlertmanagerConfig routes only the alerts whose label `namespace` is its own. In `merge`, the first value wins.
COMMON_LABELS = (
    '  {{- $labels := merge (dict) (.Values.alerts.labels | default dict) (dict "namespace" .Release.Namespace) }}'
)
FOR_SECONDS = "<<forSeconds>>"
# Neither Helm nor Prometheus 2 converts such a duration to seconds, so "1h30m" is rewritten as "1*3600+30*60+0".
UNIT_FACTORS = {"ms": "/1000+", "s": "+", "m": "*60+", "h": "*3600+", "d": "*86400+", "w": "*604800+"}

Parameters = Mapping[str, Any]


@dataclass(frozen=True)
class Alert:
    """One alert. ``key``: its name beneath ``alerts`` in the chart's values. ``hold``: how long the expression must
    hold before it fires. ``parameters``: the default and the explanation of each value other than ``enabled``, ``for``
    and ``severity``."""

    name: str
    key: str
    expr: str
    hold: str
    severity: str
    summary: str
    description: str
    parameters: Mapping[str, tuple[Any, str]] = field(default_factory=dict)

    @property
    def values(self) -> dict[str, Any]:
        own = {name: value for name, (value, _) in self.parameters.items()}
        return {"enabled": True, "for": self.hold, "severity": self.severity, **own}


@dataclass(frozen=True)
class Group:
    name: str
    alerts: Sequence[Alert]


def defaults(groups: Sequence[Group]) -> dict[str, Any]:
    """Returns the chart's values beneath ``alerts``, with one entry for each alert."""
    return {alert.key: alert.values for group in groups for alert in group.alerts}


def rules(
    groups: Sequence[Group], values: Mapping[str, Parameters], runbooks: str, namespace: str = "umbel-system"
) -> dict[str, Any]:
    """Returns the enabled alerts in the format of a Prometheus rule file. ``namespace``: that of the Helm release."""
    found = []
    for group in groups:
        alerts = [
            _rule(alert, values[alert.key], runbooks, namespace)
            for alert in group.alerts
            if values[alert.key]["enabled"]
        ]
        found += [{"name": group.name, "rules": alerts}] if alerts else []
    return {"groups": found}


def _rule(alert: Alert, values: Parameters, runbooks: str, namespace: str) -> dict[str, Any]:
    def filled(text: str) -> str:
        seconds = re.sub("|".join(UNIT_FACTORS), lambda unit: UNIT_FACTORS[unit[0]], values["for"]) + "0"
        return PARAMETER.sub(lambda match: str(values[match[1]]), text.replace(FOR_SECONDS, seconds))

    return {
        "alert": alert.name,
        "expr": filled(alert.expr),
        "for": values["for"],
        "labels": {"namespace": namespace, "severity": values["severity"]},
        "annotations": {
            "summary": filled(alert.summary),
            "description": filled(alert.description),
            "runbook_url": re.sub(FOLDER, r"\1/", runbooks) + f"{alert.name}.md",
        },
    }


def template(groups: Sequence[Group]) -> str:
    """Returns the rules as a template for Helm's ``tpl``, with the chart's values in place of parameters."""
    lines = ["groups:", COMMON_LABELS]
    for group in groups:
        wanted = " ".join(f"(.Values.alerts.{alert.key}).enabled" for alert in group.alerts)
        lines += [f"  {{{{- if or {wanted} }}}}", f"  - name: {group.name}", "    rules:"]
        for alert in group.alerts:
            lines += _templated(alert)
        lines += ["  {{- end }}"]
    return "\n".join(lines) + "\n"


def _templated(alert: Alert) -> list[str]:
    where = f".Values.alerts.{alert.key}"

    def filled(text: str) -> str:
        kept = ANNOTATION.sub(lambda match: "{{`" + match[0] + "`}}", text)  # hides Prometheus's templates from Helm
        to_seconds = " | ".join(f'replace "{unit}" "{factor}"' for unit, factor in UNIT_FACTORS.items())
        kept = kept.replace(FOR_SECONDS, f"{{{{ {where}.for | {to_seconds} }}}}0")
        return PARAMETER.sub(lambda match: f"{{{{ {where}.{match[1]} }}}}", kept)

    def block(name: str, text: str, indent: int) -> list[str]:
        folded = [" " * (indent + 2) + line for line in filled(text).splitlines()]
        return [f"{' ' * indent}{name}: >-", *folded]

    return [
        f"      {{{{- if ({where}).enabled }}}}",  # `helm upgrade --reuse-values` has no values for a new alert
        f"      - alert: {alert.name}",
        *block("expr", alert.expr, 8),
        f"        for: {{{{ {where}.for }}}}",
        f'        labels: {{{{ merge (dict "severity" {where}.severity) $labels | toJson }}}}',
        "        annotations:",
        *block("summary", alert.summary, 10),
        *block("description", alert.description, 10),
        f'          runbook_url: {{{{ print {RUNBOOK_PREFIX} "{alert.name}.md" | quote }}}}',
        "      {{- end }}",
    ]


def commented(groups: Sequence[Group], comment: Callable[[str], str] = lambda text: f"# {text}") -> str:
    """Returns the chart's values beneath ``alerts`` as YAML, each with the comment that explains it."""
    lines = []
    for group in groups:
        for alert in group.alerts:
            lines += [comment(f"{alert.name}: {alert.summary.replace('{{ $labels.', '').replace(' }}', '')}")]
            lines += [f"{alert.key}:", "  enabled: true", f"  for: {alert.hold}", f"  severity: {alert.severity}"]
            for name, (value, why) in alert.parameters.items():
                lines += [f"  {comment(why)}", f"  {name}: {value}"]
    return "\n".join(lines) + "\n"
