"""Reads YAML without guessing types: ``010``, ``1.10`` and ``no`` stay strings."""

from typing import Any, ClassVar

import yaml
from yaml.composer import Composer
from yaml.constructor import SafeConstructor

__all__ = ["load_texts"]


class _StringConstructor(SafeConstructor):
    """Without a constructor for its tag, a scalar becomes a string."""

    yaml_constructors: ClassVar[Any] = {"tag:yaml.org,2002:null": SafeConstructor.construct_yaml_null}


class _PythonComposer(Composer, yaml.resolver.Resolver):
    """Builds nodes in Python, because the composer in C crashes on deeply nested lists."""

    def __init__(self, parser: Any) -> None:
        Composer.__init__(self)
        yaml.resolver.Resolver.__init__(self)
        self.check_event = parser.check_event
        self.peek_event = parser.peek_event
        self.get_event = parser.get_event


def load_texts(data: bytes) -> tuple[object, bool]:
    """Return the first document as dicts, lists, strings and None, and whether more content follows it.

    Raises:
        ValueError: Says what is wrong, and where.
    """
    try:
        # etcd's parser is a port of libyaml.  PyYAML's own parser refuses tabs that both of them accept.
        nodes = _PythonComposer(getattr(yaml, "CSafeLoader", yaml.SafeLoader)(data))
        first = nodes.get_node() if nodes.check_node() else None
        content = None if first is None else _StringConstructor().construct_document(first)
    except (yaml.YAMLError, RecursionError) as error:
        raise ValueError(" ".join(str(error).replace('in "<byte string>",', "in").split())) from error
    try:
        while nodes.check_node():
            if getattr(nodes.get_node(), "value", ""):
                return content, True
    except (yaml.YAMLError, RecursionError):
        return content, True
    return content, False
