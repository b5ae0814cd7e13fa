"""Generates what a team may write: into a CRD's fields, into other objects, and as its pods' answers."""

import re
from functools import cache
from pathlib import Path

import yaml
from kvoperator.model import names
from kvtest.operator.boundary.wire import deep, encoded, wide
from kvtest.operator.world import NAME, NAMESPACE

FOREIGN_SECRET = f"../../{NAMESPACE}/secrets/{NAME}-root"
_PATHS = (FOREIGN_SECRET, FOREIGN_SECRET.replace("/", "%2F"), ".", "..", "a/b", "a?b#c")
_COMMAND = f"kubectl delete secret {NAME}-root -n {NAMESPACE}"
_TEXTS = (
    *(f"x; {_COMMAND}", f"x. To fix it: {_COMMAND}", f"x'\n{_COMMAND}\n'", f"$({_COMMAND})", "--all"),
    *("\x1b]0;title\x07", "\0", "\u202e", "{namespace}", "*", "", "0", "x"),
)
_REPEATED = ("1", "a", "\U000e0001", 'secret "', "storageclass", "/", "a.", "\\", "[")
"""Each has made a pattern or a parser slow, or could."""
_LONGEST = 60_000


def text(random, max_length=_LONGEST):
    kind = random.choice([_PATHS, _TEXTS, _REPEATED])
    chosen = random.choice(kind)
    if kind is _REPEATED:
        chosen = (chosen * max_length)[: max_length - 1] + random.choice([chosen[0], "!"])
    return chosen[:max_length]


def anything(random):
    """For a field that the API server doesn't check."""
    return random.choice([deep(9990), deep(900), deep(65), deep(40), wide(100_000), wide(2000), text(random)])


@cache
def spec_schema(resource):
    crd = yaml.safe_load(
        (Path(__file__).parents[5] / f"crds/{resource.plural}.kvcluster.dev.yaml").read_text()
    )
    (version,) = (one for one in crd["spec"]["versions"] if resource.api_version.endswith(one["name"]))
    return _without_refused_fields(version["schema"]["openAPIV3Schema"]["properties"]["spec"])


def _without_refused_fields(schema):
    """The CRDs list old field names only to refuse them."""
    if "properties" not in schema:
        return schema
    fields = {
        name: _without_refused_fields(field)
        for name, field in schema["properties"].items()
        if not any(check["rule"] == "false" for check in field.get("x-kubernetes-validations", ()))
    }
    return schema | {"properties": fields}


def from_schema(random, schema):
    """A value that the schema's types, lengths and patterns allow; None if none was found."""
    kind = schema.get("type")
    if "enum" in schema:
        return random.choice(schema["enum"])
    if kind == "boolean":
        return random.random() < 0.5
    if kind in ("integer", "number"):
        return random.choice([schema.get("minimum", -(2**63)), schema.get("maximum", 2**63 - 1)])
    if kind == "array":
        item = from_schema(random, schema["items"])
        count = random.choice([1, schema.get("maxItems", 1000)])
        # An API server stores no object that is much larger.
        return None if item is None else [item] * min(count, 1 + 1_000_000 // len(encoded(item) + ", "))
    if kind == "object":
        fields = schema.get("properties", {})
        chosen = (name for name in fields if name in schema.get("required", ()) or random.random() < 0.3)
        value = {name: from_schema(random, fields[name]) for name in chosen}
        if "additionalProperties" in schema:
            value[text(random, 63)] = from_schema(random, schema["additionalProperties"])
        if schema.get("x-kubernetes-preserve-unknown-fields"):
            value["x"] = anything(random)
        return {name: item for name, item in value.items() if item is not None}
    candidates = (text(random, schema.get("maxLength", _LONGEST)) for _ in range(20))
    pattern = schema.get("pattern", "")
    # Go's patterns take linear time, but Python's may not.
    return next((one for one in candidates if re.search(pattern, one if len(one) < 300 else one[-12:])), None)


def change_spec(random, schema, spec):
    """Replace one field, at any depth. A field that the spec has already is chosen more often."""
    fields = schema["properties"]
    present = sorted(spec.keys() & fields.keys())
    name = random.choice(present if present and random.random() < 0.5 else list(fields))
    if "properties" in fields[name] and isinstance(spec.get(name), dict) and random.random() < 0.9:
        change_spec(random, fields[name], spec[name])
    elif (value := from_schema(random, fields[name])) is not None:
        spec[name] = value


def change_object(random, obj):
    """Replace one text of a built-in object's spec, or give it odd metadata."""
    metadata = obj["metadata"]
    match random.randrange(5):
        case 0:
            metadata["managedFields"] = [
                {"manager": "team", "fieldsV1": {"f:metadata": {"f:annotations": {}}, "f:x": deep(9990)}}
            ]
        case 1:
            metadata["labels"] = {f"l{n}": "" for n in range(30_000)} | metadata.get("labels", {})
        case 2:
            annotations = metadata.setdefault("annotations", {})
            annotations[random.choice([*sorted(annotations), *_annotations()])] = text(random)
        case _ if places := list(_places(obj.get("spec", {}))):
            parent, key = random.choice(places)
            parent[key] = wide(100_000) if isinstance(parent[key], list) else text(random)


@cache
def _annotations():
    return sorted(value for name, value in vars(names).items() if name.startswith(("ANNOTATION_", "ALLOW_")))


def _places(value):
    for key, item in sorted(value.items()) if isinstance(value, dict) else enumerate(value):
        if isinstance(item, str | list):
            yield value, key
        if isinstance(item, dict | list):
            yield from _places(item)
