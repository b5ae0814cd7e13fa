"""Users and roles, and their stored form."""

import hashlib
from typing import Final, NamedTuple

from kvnode.auth.ranges import OPEN_END
from kvnode.pb import auth_pb2 as pb

__all__ = ["ROOT", "ROOT_PERMISSION", "Permission", "Role", "User"]

#: The name of the administrator, and of the role that allows everything.
ROOT: Final = "root"


class Permission(NamedTuple):
    """A role's permission on one range of keys."""

    key: bytes
    range_end: bytes
    #: ``authpb.Permission.Type``, as a number.
    kind: int

    @property
    def allows_read(self) -> bool:
        return self.kind in (pb.Permission.READ, pb.Permission.READWRITE)

    @property
    def allows_write(self) -> bool:
        return self.kind in (pb.Permission.WRITE, pb.Permission.READWRITE)

    def message(self) -> pb.Permission:
        return pb.Permission(
            permType=pb.Permission.Type.ValueType(self.kind), key=self.key, range_end=self.range_end
        )


#: The permission reported for the role root.  It covers every key and is not stored.
ROOT_PERMISSION: Final = Permission(b"", OPEN_END, pb.Permission.READWRITE)


class User(NamedTuple):
    """One user."""

    name: str
    #: In bcrypt's text form; empty if the user has no password.
    password_hash: bytes
    #: Sorted.
    roles: tuple[str, ...] = ()
    #: The user can only use a certificate.
    has_no_password: bool = False

    @property
    def is_root(self) -> bool:
        """Whether the user may do everything."""
        return ROOT in self.roles

    def password_id(self) -> str:
        """Return a string that changes whenever the password is set, even to the same password.

        It is no help in guessing the password, because that needs the hash's 128 bits of salt.
        """
        return hashlib.sha256(b"password ID " + self.password_hash).hexdigest()[:32]

    def encode(self) -> bytes:
        return pb.User(
            name=self.name.encode(),
            password=self.password_hash,
            roles=self.roles,
            options=pb.UserAddOptions(no_password=self.has_no_password),
        ).SerializeToString()

    @classmethod
    def decode(cls, data: bytes) -> "User":
        """Return the user whose value ``encode`` wrote."""
        user = pb.User.FromString(data)
        return cls(user.name.decode(), user.password, tuple(user.roles), user.options.no_password)


class Role(NamedTuple):
    """One role."""

    name: str
    #: Sorted by key; permissions with the same key are in the order in which they were granted.
    permissions: tuple[Permission, ...] = ()

    def encode(self) -> bytes:
        return pb.Role(
            name=self.name.encode(), keyPermission=[permission.message() for permission in self.permissions]
        ).SerializeToString()

    @classmethod
    def decode(cls, data: bytes) -> "Role":
        """Return the role whose value ``encode`` wrote."""
        role = pb.Role.FromString(data)
        permissions = tuple(Permission(p.key, p.range_end, p.permType) for p in role.keyPermission)
        return cls(role.name.decode(), permissions)
