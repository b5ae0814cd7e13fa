"""Lists what users' programs and manifests can name, one line for each thing.

`make reference` adds new lines to ``tests/project/released/surface.txt``, and never removes one. A test
checks that every recorded line still holds. Of the Python names, only those in the reference are added.
"""

import inspect
import pkgutil
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import click
import kvclient
import kvnode.pb
import yaml
from kvnode.rpc.gateway.routes import METHOD_OF_PATH
from kvoperator.base.metrics import Metrics as OperatorMetrics
from kvoperator.plugin.app import plugin
from kvtest.processes import ClusterProcesses
from kvtools.ctl.app import kvctl

__all__ = ["RECORD", "broken", "promised", "surface"]

RECORD = Path(__file__).parents[3] / "project/released/surface.txt"
_ROOT = Path(kvclient.__file__).parents[2]
#: Besides the names of ``kvclient`` itself: the classes that a client's attributes and methods return.
_CLIENT_MODULES = ("aio", "auth", "cluster", "maintenance", "errors", "sync", "txn")
_OPERATOR_COMMANDS = ("run", "agent snapshot", "agent restore", "agent archive", "agent detach")
_PROBES = ("/health", "/version", "/metrics", "/livez", "/readyz")


def surface() -> set[str]:
    commands = (_commands(kvctl(), "kvctl"), _commands(plugin(), "kubectl kv"))
    parts = (_client(), _imports(), _messages(), _flags(), *commands, _served(), _resources(), _chart())
    return {line for part in parts for line in part}


def promised(present: set[str]) -> set[str]:
    """The part of the surface that is recorded: all of it, except Python names that aren't documented."""
    reference = (_ROOT / "docs/reference/python.md").read_text()
    words = {*re.findall(r"\w+", reference), *re.findall(r"kvclient\.\w+", reference)}

    def is_documented(line: str) -> bool:
        kind, name, *rest = line.partition("(")[0].split()
        if kind == "from":
            return name in words and rest[-1] in words
        return kind not in ("python", "call") or all(
            each in words or "__" in each for each in name.split(".")
        )

    return set(filter(is_documented, present))


def broken(recorded: set[str], present: set[str]) -> list[str]:
    """Return the recorded lines that no longer hold. A function may have got more optional arguments."""
    calls = [line.split("(") for line in present if line.endswith(")")]

    def holds(line: str) -> bool:
        if line.startswith("from "):
            return _can_import(line)
        name, _, arguments = line.partition("(")
        return any(other == name and _takes(new, arguments) for other, new in calls)

    return sorted(line for line in recorded - present if not holds(line))


def _can_import(statement: str) -> bool:
    try:
        exec(statement, {})
    except ImportError:
        return False
    return True


def _imports() -> Iterator[str]:
    for found in pkgutil.walk_packages(kvclient.__path__, "kvclient."):
        if "._" not in found.name:
            names = getattr(pkgutil.resolve_name(found.name), "__all__", ())
            yield from (f"from {found.name} import {name}" for name in names)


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
    found = {name for name in _CLIENT_MODULES if find_spec(f"kvclient.{name}")}
    for path in ("kvclient", *(f"kvclient.{name}" for name in found)):
        module = pkgutil.resolve_name(path)
        for name in module.__all__:
            yield from _with_members(f"{path}.{name}", getattr(module, name))
    if hasattr(kvclient.Client, "__aenter__"):  # it is the asynchronous client too
        yield from _with_members("kvclient.Client", pkgutil.resolve_name("kvclient.aio.Client"))


def _with_members(name: str, thing: object) -> Iterator[str]:
    yield from _python(name, thing)
    for base in getattr(thing, "__mro__", ()):
        if base.__module__.startswith("kvclient"):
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
        yield f"{path}.{name}"
        yield from _fields(field, f"{path}.{name}")


if __name__ == "__main__":
    RECORD.write_text(
        "".join(f"{line}\n" for line in sorted({*RECORD.read_text().splitlines(), *promised(surface())}))
    )
