"""Converts flat keys into nested mappings and lists, for `kvctl export --nested`.

For example, the keys ``db/hosts/0`` and ``db/hosts/1`` become ``{"db": {"hosts": [..., ...]}}``.  Importing
the result must give exactly the original keys, so a key stays flat wherever nesting would be ambiguous.
"""

from typing import Final, TypeAlias

from kvtools.keyfiles.entries import MAX_DEPTH

__all__ = ["Tree", "nest"]

Tree: TypeAlias = "bytes | list[Tree] | dict[bytes, Tree]"

#: The keys kvs/0 and header/revision stay flat.  Nested, they would look like `etcdctl get -w json` output.
_ETCDCTL_FIELDS: Final = {b"kvs": b"0", b"header": b"revision"}


def nest(values: dict[bytes, bytes], *, has_parent: bool, depth: int = 0) -> dict[bytes, Tree]:
    """Split the keys at their slashes, and return them as a tree.

    A node can't have both a value and children.  So if ``a`` is a key, ``a/b`` stays flat beside it.
    """
    tree: dict[bytes, Tree] = {}
    folders: dict[bytes, dict[bytes, bytes]] = {}
    for name, value in values.items():
        head, _, rest = name.partition(b"/")
        if head and head not in values and depth < MAX_DEPTH // 2:
            folders.setdefault(head, {})[rest] = value
        else:  # Double a leading slash, because an import strips one (see `entries.joined`).
            tree[b"/" + name if has_parent and name.startswith(b"/") else name] = value
    for head, parts in folders.items():
        inner = nest(parts, has_parent=True, depth=depth + 1)
        numbers = [b"%d" % number for number in range(len(inner))]
        if not depth and _ETCDCTL_FIELDS.get(head) in inner:
            tree |= {head + b"/" + rest: value for rest, value in parts.items()}
        else:
            tree[head] = [inner[number] for number in numbers] if inner.keys() == set(numbers) else inner
    return dict(sorted(tree.items()))
