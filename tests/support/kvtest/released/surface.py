"""Lists what users' programs and manifests can name, one line for each thing.

``tests/project/released/surface.txt`` records these lines, and a test checks that each still holds.
`make reference` adds new ones, and removes only those that the changelog gives an upgrade step. Of the Python
names, only the documented ones count.
"""

import inspect
import pkgutil
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click
import kvclient.aio
import kvnode.pb
import yaml
from kvnode.rpc.gateway.routes import METHOD_OF_PATH
from kvoperator.base.metrics import Metrics as OperatorMetrics
from kvoperator.plugin.app import plugin
from kvtest.processes import ClusterProcesses
from kvtools.ctl.app import kvctl

__all__ = ["RECORD", "broken", "promised", "surface", "unannounced"]

RECORD = Path(__file__).parents[3] / "project/released/surface.txt"
_ROOT = Path(kvclient.__file__).parents[2]
_MODULES = (
    *("kvclient", "kvclient.aio", "kvclient.errors", "kvclient.history", "kvclient.methods", "kvclient.sync"),
    *("kvclient.txn", "kvtools.local", "kvtools.pytest_plugin"),
)
_PYTHON_PAGES = ("reference/python.md", "reference/history.md", "guides/local-cluster.md")
_OPERATOR_COMMANDS = ("run", "agent snapshot", "agent restore", "agent archive", "agent detach")
_PROBES = ("/health", "/version", "/metrics", "/livez", "/readyz")


def surface() -> set[str]:
    commands = (_commands(kvctl(), "kvctl"), _commands(plugin(), "kubectl kv"))
    parts = (_client(), _messages(), _flags(), *commands, _served(), _resources(), _chart())
    return {line for part in parts for line in part}


def promised(present: set[str]) -> set[str]:
    """The part of the surface that is recorded: all of it, except Python names that aren't documented."""
    pages = "".join((_ROOT / "docs" / page).read_text() for page in _PYTHON_PAGES)
    words = set(re.findall(r"\w+", pages))

    def is_documented(line: str) -> bool:
        kind, name, *_ = line.partition("(")[0].split()
        if kind not in ("python", "call") or name.startswith("kvclient.methods."):  # documented as a whole
            return True
        return all(
            each in words or "__" in each for each in name.removeprefix("kvtools.pytest_plugin.").split(".")
        )

    return set(filter(is_documented, present))


def broken(recorded: set[str], present: set[str]) -> list[str]:
    """Return the recorded lines that no longer hold. A function may have got more optional arguments."""
    calls = [line.split("(") for line in present if line.endswith(")")]

    def holds(line: str) -> bool:
        name, _, arguments = line.partition("(")
        return any(other == name and _takes(new, arguments) for other, new in calls)

    return sorted(line for line in recorded - present if not holds(line))


def unannounced(lost: list[str], present: set[str], changelog: str) -> list[str]:
    """Return the lost lines that no table "Before you upgrade" names in backticks.

    A table names a line by its last words, such as ``--old-flag`` or ``tls.oldField``. Earlier words, such as
    ``v1alpha1`` or ``kvctl old-command``, stand for everything below them, if all of that is gone.
    """

    def words(text: str) -> tuple[str, ...]:
        return tuple(re.findall(r"[\w-]+", text.partition("(")[0]))

    tables = re.findall(r"(?ms)^### Before you upgrade$(.*?)(?=^#|\Z)", changelog)
    named = {words(span) for table in tables for span in re.findall(r"`([^`\n]+)`", table)}
    remaining = {line[:end] for line in map(words, present) for end in range(1, len(line) + 1)}

    def is_named(line: tuple[str, ...]) -> bool:
        ends = [end for end in range(2, len(line) + 1) if end == len(line) or line[:end] not in remaining]
        return any(line[start:end] in named for end in ends for start in range(end))

    return [line for line in lost if not is_named(words(line))]


def _takes(new: str, old: str) -> bool:
    """Whether every call that fits the old arguments fits the new ones. ``a=`` has a default."""

    def split(arguments: str) -> tuple[list[str], set[str], set[str]]:
        words = re.findall(r"[*\w]+=?", arguments)
        names = [word.rstrip("=") for word in words]
        required = {word for word in words if word[0] != "*" and word[-1] != "="}
        return names[: names.index("*")] if "*" in names else names, set(names) - {"*"}, required

    (new_order, new_names, new_required), (old_order, old_names, old_required) = split(new), split(old)
    return (
        new_order[: len(old_order)] == old_order and old_names <= new_names and new_required <= old_required
    )


def _client() -> Iterator[str]:
    for path in _MODULES:
        module = pkgutil.resolve_name(path)
        for name in getattr(module, "__all__", None) or filter(str.isupper, vars(module)):
            yield from _with_members(f"{path}.{name}", getattr(module, name))
    for name, calls in vars(kvclient.aio.Client()).items():  # such as `client.auth`
        if not name.startswith("_"):
            path = f"kvclient.aio.Client.{name}"
            yield from (line for line in _with_members(path, type(calls)) if f"{path}." in line)


def _with_members(name: str, thing: object) -> Iterator[str]:
    yield from _python(name, thing)
    for base in getattr(thing, "__mro__", ()):
        if base.__module__.startswith(("kvclient", "kvtools")):
            assigned = re.findall(r"self\.(\w+)(?:: [^=\n]+)? = ", inspect.getsource(base))
            for member in (*vars(base), *inspect.get_annotations(base), *assigned):
                if re.fullmatch(r"[a-zA-Z]\w*|__a?(enter|exit|iter)__", member):
                    yield from _python(f"{name}.{member}", getattr(thing, member, None))


def _python(name: str, thing: object) -> Iterator[str]:
    function = thing.__init__ if inspect.isclass(thing) else thing
    if not inspect.isfunction(function) or name.endswith("__"):
        yield f"python {name}"
        return
    words = []
    for each in inspect.signature(function).parameters.values():
        if each.kind is each.KEYWORD_ONLY and "*" not in words:
            words.append("*")
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            words.append(str(each.replace(annotation=each.empty)))
        elif each.name != "self":
            words.append(each.name + "=" * (each.default is not each.empty))
    yield f"python {name}"
    yield f"call {name}({', '.join(words)})"


def _messages() -> Iterator[str]:
    def of(message, path):
        yield from (f"pb {path}.{field.name} {field.number}" for field in message.fields)
        yield from (f"pb {path}.{name}" for name in message.enum_values_by_name)
        yield f"pb {path}"

    for each in pkgutil.iter_modules(kvnode.pb.__path__):
        file = pkgutil.resolve_name(f"kvnode.pb.{each.name}").DESCRIPTOR
        for name, message in file.message_types_by_name.items():
            yield from of(message, f"{each.name}.{name}")
        for enum in file.enum_types_by_name.values():
            yield from (f"pb {each.name}.{value.name}" for value in enum.values)
        for service in file.services_by_name.values():
            yield from (f"route /{service.full_name}/{method.name}" for method in service.methods)


def _flags() -> Iterator[str]:
    for command in ("kvnode", *(f"kvoperator {each}" for each in _OPERATOR_COMMANDS)):
        text = subprocess.check_output([sys.executable, "-m", *command.split(), "--help"], text=True)
        yield f"command {command}"
        yield from (f"flag {command} {flag}" for flag in re.findall(r"^  (--[\w-]+)", text, re.M))
    settings = "".join(path.read_text() for path in (_ROOT / "operator").rglob("settings.py"))
    yield from (f"variable {name}" for name in re.findall(r'"(KVOPERATOR_[A-Z_]+)"', settings))


def _commands(command: click.Command, path: str, inherited: frozenset[str] = frozenset()) -> Iterator[str]:
    context = click.Context(command, **kvctl().context_settings)
    options = {name for each in command.params if isinstance(each, click.Option) for name in each.opts}
    yield f"command {path}"
    yield from (f"flag {path} {name}" for name in options - inherited)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from _commands(command.get_command(context, name), f"{path} {name}", inherited | options)


def _served() -> Iterator[str]:
    yield from (f"route {path}" for path in METHOD_OF_PATH)
    flags = {"metrics": "extensive", "audit-log": "-"}
    with tempfile.TemporaryDirectory() as folder, ClusterProcesses(Path(folder), flags=flags) as (member,):
        yield from (f"route {path}" for path in _PROBES if member.http_get(path)[0] == 200)
        metrics = re.findall(r"^# TYPE (.+)$", member.http_get("/metrics")[1], re.M)
    metrics += [f"{family.name} {family.type}" for family in OperatorMetrics().registry.collect()]
    yield from (f"metric {line}" for line in metrics)


def _resources() -> Iterator[str]:
    for file in (_ROOT / "crds").glob("*.yaml"):
        definition = yaml.safe_load(file.read_text())["spec"]
        for version in definition["versions"]:
            if version["served"]:
                name = f"field {version['name']} {definition['names']['kind']}"
                yield from _fields(version["schema"]["openAPIV3Schema"], name)


def _chart() -> Iterator[str]:
    for file in (_ROOT / "charts").glob("*/values.schema.json"):
        yield from _fields(yaml.safe_load(file.read_text()), f"value {file.parent.name}")


def _fields(schema: dict, path: str) -> Iterator[str]:
    schema = schema.get("items", schema)
    yield from (f"{path} = {value}" for value in schema.get("enum", ()))
    for name, field in schema.get("properties", {}).items():
        if field.get("x-kubernetes-validations", [{}])[0].get("rule") == "false":
            continue  # a CRD lists it only to refuse it
        yield f"{path}.{name}"
        yield from _fields(field, f"{path}.{name}")


def _update_record() -> None:
    recorded, present = set(RECORD.read_text().splitlines()), surface()
    lost = broken(recorded, present)
    owed = unannounced(lost, present, (_ROOT / "CHANGELOG.md").read_text())
    lines = recorded.difference(lost).union(owed, promised(present))
    RECORD.write_text("".join(f"{line}\n" for line in sorted(lines)))


if __name__ == "__main__":
    _update_record()
