"""Writes docs/reference from the code: flags, kvctl's help, the Python API, custom resources, metrics.

It also updates the charts' version, health checks and copies of the CRDs. `make reference` runs this, and
tests compare the results with the code.
"""

import asyncio
import json
import re
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import click
import health_checks
import yaml
from kvnode import __version__
from kvnode.api.server import Services
from kvnode.cli.flags import flags_by_section
from kvnode.config.features import FEATURES
from kvnode.config.settings import MetricsDetail
from kvnode.logs.audit import AuditLog
from kvnode.rpc.metrics import Metrics
from kvnode.rpc.stats import RpcStats
from kvoperator.base.metrics import Metrics as OperatorMetrics
from kvtest.documents import ROOT
from kvtest.members.local_member import LocalMember, local_config
from kvtools.ctl.app import kvctl
from operator_reference import conditions_page, labels_page
from python_reference import python_api

__all__ = ["FOLDER", "copy_crds", "pages"]

FOLDER = ROOT / "docs/reference"
_GENERATED = "<!-- Written by `make reference` from the code. -->\n"


def pages() -> dict[str, str]:
    """The text of each page, by file name."""
    written = {
        "kvnode-flags.md": _flags(),
        "kvctl.md": _commands(),
        "python.md": python_api(),
        "resources.md": _resources(),
        "conditions.md": conditions_page(_table),
        "labels.md": labels_page(_table),
        "metrics.md": asyncio.run(_metrics()),
    }
    return {name: _GENERATED + "\n".join(lines) + "\n" for name, lines in written.items()}


def _flags() -> Iterator[str]:
    yield "# Flags of kvnode\n"
    yield "Every flag can also be set in the environment (`--data-dir` as `ETCD_DATA_DIR`) or in the YAML"
    yield "file that `--config-file` names. Flags of etcd that have no effect in kvnode are ignored with a"
    yield "warning."
    for title, flags in flags_by_section().items():
        yield f"\n## {title}\n"
        yield from _table(
            ("flag", "default", "meaning"),
            [(f"`--{flag.name}`", f"`{flag.default}`" if flag.default else "", flag.text) for flag in flags],
        )
    yield "\n## Feature gates\n"
    yield "Set them with `--feature-gates=NAME=true`. `AllAlpha` and `AllBeta` set all gates of a stage.\n"
    gates = [(f"`{name}`", gate.stage, str(gate.is_on).lower()) for name, gate in FEATURES.items()]
    yield from _table(("gate", "stage", "default"), gates)


def _commands() -> Iterator[str]:
    yield "# kvctl"
    # With kvctl's own settings: a command keeps the first help option that it has made.
    context = click.Context(kvctl(), info_name="kvctl", terminal_width=100, **kvctl().context_settings)
    yield from _help(kvctl(), context, level=2)


def _help(command: click.Command, context: click.Context, level: int) -> Iterator[str]:
    title = "Global options" if context.parent is None else context.command_path
    yield f"\n{'#' * level} {title}\n\n```text\n{command.get_help(context)}\n```"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            assert found is not None
            inner = click.Context(found, context, name, terminal_width=100)
            yield from _help(found, inner, min(level + 1, 3) if context.parent else level)


def _resources() -> Iterator[str]:
    yield "# Custom resources\n"
    yield "`kubectl explain kvcluster.spec` shows the same text."
    for path in sorted((ROOT / "crds").glob("*.yaml")):
        definition = yaml.safe_load(path.read_text())["spec"]
        version = next(version for version in definition["versions"] if version["storage"])
        schema = version["schema"]["openAPIV3Schema"]["properties"]
        for part in ("spec", "status"):
            yield f"\n## {definition['names']['kind']} {part}\n"
            yield from _table(("field", "type", "default", "meaning"), list(_fields(schema[part])))


def _fields(schema: Mapping[str, Any], prefix: str = "") -> Iterator[Sequence[str]]:
    for name, field in schema.get("properties", {}).items():
        if field.get("x-kubernetes-validations", [{}])[0].get("rule") == "false":
            continue  # the CRD lists it only to refuse it
        item = field.get("items", {})
        kind = f"list of {item.get('type', 'object')}s" if item else _type(field)
        default = f"`{json.dumps(field['default'])}`" if "default" in field else ""
        yield f"`{prefix}{name}`", kind, default, field.get("description", "")
        yield from _fields(item or field, f"{prefix}{name}{'[]' if item else ''}.")


def _type(field: Mapping[str, Any]) -> str:
    if "enum" in field:
        return ", ".join(f"`{value}`" for value in field["enum"])
    return "integer or string" if field.get("x-kubernetes-int-or-string") else str(field.get("type", ""))


async def _metrics() -> list[str]:
    config = local_config(audit_log="-", metrics=MetricsDetail.EXTENSIVE)
    member = LocalMember(config)
    audit = AuditLog.of(config)
    assert audit is not None
    text = Metrics(member, RpcStats(), Services(member, audit)).render().decode()
    audit.close()
    kinds = dict(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.M))
    of_members = [
        (f"`{name}`", kinds[name], meaning)
        for name, meaning in re.findall(r"^# HELP (\S+) (.+)$", text, re.M)
    ]
    of_operator = [
        (f"`{family.name}{'_total' * (family.type == 'counter')}`", family.type, family.documentation)
        for family in OperatorMetrics().registry.collect()
    ]
    return [
        "# Metrics\n",
        "The [monitoring guide](../guides/monitor.md) has the addresses, the alerts and the dashboard.",
        "\n## Members\n",
        "Metrics whose names don't begin with `kvnode_` have the same meaning as in etcd.\n",
        *_table(("metric", "type", "meaning"), of_members),
        "\n## Operator\n",
        *_table(("metric", "type", "meaning"), of_operator),
    ]


def _table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    for row in (columns, ["---"] * len(columns), *rows):
        cells = (cell if cell.startswith("`") else cell.replace("<", "&lt;") for cell in row)
        yield "| " + " | ".join(" ".join(cell.split()).replace("|", "\\|") for cell in cells) + " |"


def copy_crds(root: Path) -> None:
    """Make the chart's CRDs an exact copy of `crds/`, because Helm reads no file outside a chart."""
    copies = root / "charts/kvcluster/files/crds"
    for old in copies.glob("*.yaml"):
        old.unlink()
    for source in (root / "crds").glob("*.yaml"):
        shutil.copy(source, copies)


if __name__ == "__main__":
    FOLDER.mkdir(exist_ok=True)
    for name, page in pages().items():
        (FOLDER / name).write_text(page)
    for path, text in health_checks.files().items():
        path.write_text(text)
    copy_crds(ROOT)
    for chart in ROOT.glob("charts/*/Chart.yaml"):  # Helm can't read its version from another file
        chart.write_text(re.sub(r"(?m)^(version|appVersion): .*", rf"\1: {__version__}", chart.read_text()))
