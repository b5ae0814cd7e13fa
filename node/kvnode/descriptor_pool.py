"""Chooses the descriptor pool of ``kvnode.pb``, so that it coexists with other generated protobuf code.

A user's generated code that imports our .proto files needs our messages in protobuf's default pool.  But
other etcd clients define the same names there, and a pool accepts each name only once.  So the library that
is imported first gets the default pool, and the second gets a separate one.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from google.protobuf.descriptor_pool import Default, DescriptorPool
from google.protobuf.internal import api_implementation

__all__ = ["choose_pool"]

#: Our packages that other libraries define too.
_SHARED_PACKAGES: Final = ("authpb", "etcdserverpb", "grpc.health.v1", "mvccpb", "v3electionpb", "v3lockpb")
_SIGNS_OF_ANOTHER_CLIENT: Final = ("authpb.User", "etcdserverpb.ResponseHeader", "mvccpb.KeyValue")


def choose_pool() -> DescriptorPool:
    """Return the pool for our messages.  Call this only once."""
    default = Default()
    is_taken = any(_has(default.FindMessageTypeByName, name) for name in _SIGNS_OF_ANOTHER_CLIENT)
    # protobuf's pure Python implementation, which python-etcd3 needs, lets a file import from another pool.
    # So there we never need the default pool.
    if is_taken or api_implementation.Type() == "python":
        return DescriptorPool()
    _divert_later_clients(default)
    return default


def _divert_later_clients(default: DescriptorPool) -> None:
    """Give another etcd client a separate pool when the default pool refuses its files.

    protobuf has no hook for this, so we wrap the method that generated code calls.  Calls that succeed stay
    as they are, and so do the errors of all other files.
    """
    add: Any = type(default).AddSerializedFile
    separate_pool = DescriptorPool()
    diverted_files: set[str] = set()

    def copy(name: str) -> None:
        if not _has(separate_pool.FindFileByName, name):
            file = default.FindFileByName(name)
            for dependency in file.dependencies:
                copy(dependency.name)
            add(separate_pool, file.serialized_pb)

    def add_or_divert(pool: DescriptorPool, serialized: bytes) -> Any:
        try:
            return add(pool, serialized)
        except TypeError:
            if pool is not default:
                raise
            from google.protobuf.descriptor_pb2 import FileDescriptorProto  # slow to import

            file = FileDescriptorProto.FromString(serialized)
            if file.package not in _SHARED_PACKAGES and diverted_files.isdisjoint(file.dependency):
                raise
        for name in file.dependency:
            copy(name)
        diverted_files.add(file.name)
        return add(separate_pool, serialized)

    with suppress(TypeError):  # the classes of protobuf's former C++ implementation can't be changed
        type(default).AddSerializedFile = add_or_divert  # type: ignore[method-assign, assignment]


def _has(find: Callable[[str], object], name: str) -> bool:
    try:
        find(name)
    except KeyError:
        return False
    return True
