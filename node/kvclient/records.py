"""The records and changes that the clients return."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Self

from kvnode.pb import kv_pb2

from kvclient._base.pickling import loads_old_pickles
from kvclient.keys import as_text

__all__ = ["Change", "KeyValue", "Record"]

if TYPE_CHECKING:

    class KeyValue(kv_pb2.KeyValue):  # type: ignore[misc]
        """etcd's message, with the names of `Record` that it lacks."""

        @property
        def text(self) -> str: ...
        @property
        def lease_id(self) -> int: ...

else:
    # Programs rely on getting the message itself, and protobuf allows no subclasses.
    KeyValue = kv_pb2.KeyValue
    KeyValue.text = property(lambda self: self.value.decode())
    KeyValue.lease_id = property(lambda self: self.lease)


@dataclass(frozen=True, slots=True)
class Record:
    """A key with its value at one revision of the store."""

    key: str
    value: bytes
    #: The store's revision when this value was written.
    mod_revision: int
    #: The store's revision when the key was created.
    create_revision: int
    #: How many times the key was written since then.
    version: int
    #: The lease that deletes the key when it expires; 0 if there is none.
    lease_id: int

    @classmethod
    def from_message(cls, message: kv_pb2.KeyValue) -> Self:
        return cls(
            as_text(message.key),
            message.value,
            message.mod_revision,
            message.create_revision,
            message.version,
            message.lease,
        )

    @property
    def text(self) -> str:
        """The value as text.

        Raises:
            UnicodeDecodeError: The value isn't UTF-8.
        """
        return self.value.decode()


@loads_old_pickles
@dataclass(frozen=True, slots=True)
class Change:
    """A key was written or deleted."""

    #: For a deletion, only ``key`` and ``mod_revision`` are set.
    record: Record
    is_deletion: bool
    #: The record before the change, if there was one.  A watch needs ``prev_kv=True`` for it.
    previous: Record | None = field(default=None, repr=False, compare=False)
