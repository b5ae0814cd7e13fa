"""Writes the schema with which the console decodes Kubernetes objects.  It needs Go.

    .venv/bin/python .ci/release/kubernetes_schema.py v0.37.0

Numbers and types come from the .proto files of k8s.io/api and k8s.io/apimachinery.  JSON names, and which
empty fields JSON omits, come from the Go types beside them.  The result is checked with the module's own
samples, which have every field of every kind as protobuf and as JSON.
"""

import json
import re
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path
from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorSet
from kvtools.console import kubernetes

TARGET = Path(kubernetes.__file__).parent
#: Types whose JSON form `objects.py` knows.
SPECIAL = {"Time", "MicroTime", "Duration", "Quantity", "IntOrString", "FieldsV1", "RawExtension"}
SCALARS = {
    FieldDescriptorProto.TYPE_STRING: "string",
    FieldDescriptorProto.TYPE_BYTES: "bytes",
    FieldDescriptorProto.TYPE_BOOL: "bool",
    FieldDescriptorProto.TYPE_INT32: "int",
    FieldDescriptorProto.TYPE_INT64: "int",
}
STRUCT = re.compile(r"^type (\w+) struct \{[^}\n]*\n(.*?)^\}", re.MULTILINE | re.DOTALL)
RENAMED = re.compile(r"^type (\w+) (v\d\w*)\.(\w+)$", re.MULTILINE)
GO_FIELD = re.compile(r"^\t([\w.*]+)\s+(\S*)\s*`(.*)`", re.MULTILINE)


def download(module: str, version: str, directory: str) -> Path:
    command = ["go", "mod", "download", "-json", f"k8s.io/{module}@{version}"]
    return Path(json.loads(subprocess.check_output(command, cwd=directory))["Dir"])


@cache
def go_fields(folder: Path) -> dict[str, dict[str, tuple[bool, list[str]]]]:
    """Return for each struct and field whether it is a pointer, and its JSON tag.

    A field is listed under its number and, because some tags have none, under its name in lower case.
    """
    structs: dict[str, dict[str, tuple[bool, list[str]]]] = {}
    for path in folder.glob("*.go"):
        for struct, body in STRUCT.findall(path.read_text()):
            for name, kind, tags in GO_FIELD.findall(body):
                if tag := re.search(r'json:"(.*?)"', tags):
                    field = (kind.startswith("*"), tag[1].split(","))
                    for label in (name.lower(), *re.findall(r'protobuf:"\w+,(\d+)', tags)):
                        structs.setdefault(struct, {})[label] = field
        for struct, version, original in RENAMED.findall(path.read_text()):
            structs[struct] = go_fields(folder.with_name(version)).get(original)
    return structs


class Schema:
    """Collects the messages that the kinds need."""

    def __init__(self, files: FileDescriptorSet, root: Path) -> None:
        self.kinds: dict[str, str] = {}
        self.messages: dict[str, dict[int, list[str]]] = {}
        self._found: dict[str, tuple[DescriptorProto, Any]] = {}
        for file in files.file:
            structs = go_fields((root / file.name).parent)
            for message in file.message_type:
                self._found[f".{file.package}.{message.name}"] = (message, structs.get(message.name))
        for file in files.file:
            if file.name.startswith("k8s.io/api/"):
                folder = (root / file.name).parent
                (group,) = re.findall(r'GroupName = "(.*)"', (folder / "register.go").read_text())
                for message in file.message_type:
                    if any(field.type_name.endswith(".ObjectMeta") for field in message.field):
                        kind = f"{group}/{folder.name} {message.name}".lstrip("/")
                        self.kinds[kind] = self._add(f".{file.package}.{message.name}")

    def _type(self, field: FieldDescriptorProto) -> str:
        return self._add(field.type_name) if field.type_name else SCALARS[field.type]

    def _add(self, full_name: str) -> str:
        message, struct = self._found[full_name]
        if "apimachinery" in full_name and message.name in SPECIAL:
            return message.name
        if struct is None and [field.name for field in message.field] == ["items"]:
            return "Strings"  # a Go slice, which protobuf has to wrap
        name = ".".join(full_name.split(".")[-3:])
        if name not in self.messages:
            fields = self.messages[name] = {}
            entries = {entry.name: entry for entry in message.nested_type}
            for field in sorted(message.field, key=lambda field: field.number):
                is_pointer, (label, *options) = struct.get(str(field.number)) or struct[field.name.lower()]
                if entry := entries.get(field.type_name.rpartition(".")[2]):
                    fields[field.number] = [label, self._type(entry.field[1]), "m"]
                elif field.label == field.LABEL_REPEATED:
                    fields[field.number] = [label, self._type(field), "l"]
                else:
                    omits = "omitzero" in options or ("omitempty" in options and not field.type_name)
                    fields[field.number] = [label, self._type(field), "o" if omits and not is_pointer else ""]
        return name

    def text(self, version: str) -> str:
        def lines(table: dict[str, Any]) -> str:
            rows = (f'"{name}":{json.dumps(table[name], separators=(",", ":"))}' for name in sorted(table))
            return "{\n" + ",\n".join(rows) + "\n}"

        source = f"k8s.io/api and k8s.io/apimachinery {version}, Copyright The Kubernetes Authors, Apache-2.0"
        return f'{{"source":"{source}",\n"kinds":{lines(self.kinds)},\n"messages":{lines(self.messages)}}}\n'


def check(samples: Path, kinds: dict[str, str]) -> None:
    checked = 0
    for path in sorted(samples.glob("*.pb")):
        expected = json.loads(path.with_suffix(".json").read_text())
        if f"{expected.get('apiVersion')} {expected.get('kind')}" in kinds:
            if kubernetes.decode(path.read_bytes()) != expected:
                sys.exit(f"{path} is not decoded as in the JSON file beside it")
            checked += 1
    print(f"{checked} samples are decoded as Kubernetes decodes them")


def main(version: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        (root / "k8s.io").mkdir()
        for module in ("api", "apimachinery"):
            (root / "k8s.io" / module).symlink_to(download(module, version, directory))
        api = root / "k8s.io/api"
        sources = sorted(map(str, api.glob("*/*/generated.proto")))
        protoc = [
            sys.executable,
            "-m",
            "grpc_tools.protoc",
            f"-I{root}",
            "--include_imports",
            f"-o{root}/set",
        ]
        compiled = subprocess.run([*protoc, *sources], capture_output=True, text=True)  # It warns a lot.
        if compiled.returncode:
            sys.exit(compiled.stderr)
        schema = Schema(FileDescriptorSet.FromString((root / "set").read_bytes()), root)
        (TARGET / "schema.json").write_text(schema.text(version))
        (TARGET / "LICENSE").write_bytes((api / "LICENSE").read_bytes())
        check(api / "testdata/HEAD", schema.kinds)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
