"""Tells clusters apart by the ID in their answers.  An address can't: a name or a Service may move."""

__all__ = ["cluster_id_of", "may_be_same", "member_id_of"]


def cluster_id_of(response: object) -> int:
    """Return 0 if the answer names no cluster, as some from etcd's proxy don't."""
    return getattr(getattr(response, "header", None), "cluster_id", 0)


def member_id_of(response: object) -> int:
    return getattr(getattr(response, "header", None), "member_id", 0)


def may_be_same(cluster_id: int, other_id: int) -> bool:
    return cluster_id == other_id or not (cluster_id and other_id)
