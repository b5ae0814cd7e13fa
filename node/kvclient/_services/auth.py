"""Users, roles and permissions."""

from typing import Final, Literal

from kvnode.pb import auth_pb2, rpc_pb2

from kvclient import methods
from kvclient._base.arguments import one_of
from kvclient._transport.connection import Connections
from kvclient.keys import KeyRange, Keys, key_range

__all__ = ["Access", "AuthCalls"]

Access = Literal["read", "write", "readwrite"]

_ACCESS: Final[dict[str, auth_pb2.Permission.Type.ValueType]] = {
    "read": auth_pb2.Permission.READ,
    "write": auth_pb2.Permission.WRITE,
    "readwrite": auth_pb2.Permission.READWRITE,
}


class AuthCalls:
    """Calls of the Auth service; reached as ``client.auth``."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    async def enable(self) -> rpc_pb2.AuthEnableResponse:
        """Turn authentication on.  The user root must exist and have the role root."""
        return await self._connections.unary(methods.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())

    async def disable(self) -> rpc_pb2.AuthDisableResponse:
        """Turn authentication off.  Users and roles are kept."""
        return await self._connections.unary(methods.AUTH_DISABLE, rpc_pb2.AuthDisableRequest())

    async def status(self, *, endpoint: str | None = None) -> rpc_pb2.AuthStatusResponse:
        """Return whether authentication is on, and the revision of users and roles."""
        return await self._connections.unary(
            methods.AUTH_STATUS, rpc_pb2.AuthStatusRequest(), endpoint=endpoint
        )

    async def authenticate(self, user: str, password: str) -> str:
        """Return a token for use by other programs.  The client gets its own tokens automatically.

        Raises:
            AuthenticationFailedError: The user or the password is wrong.
        """
        request = rpc_pb2.AuthenticateRequest(name=user, password=password)
        return (await self._connections.unary(methods.AUTHENTICATE, request)).token

    # -- users -----------------------------------------------------------------

    async def add_user(self, name: str, password: str | None) -> rpc_pb2.AuthUserAddResponse:
        """Add a user.  Without a password, the user can only authenticate with a certificate."""
        request = rpc_pb2.AuthUserAddRequest(
            name=name,
            password=password or "",
            options=auth_pb2.UserAddOptions(no_password=password is None),
        )
        return await self._connections.unary(methods.USER_ADD, request)

    async def delete_user(self, name: str) -> rpc_pb2.AuthUserDeleteResponse:
        """Delete a user."""
        return await self._connections.unary(methods.USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=name))

    async def user(self, name: str) -> rpc_pb2.AuthUserGetResponse:
        """Return a user's roles."""
        return await self._connections.unary(methods.USER_GET, rpc_pb2.AuthUserGetRequest(name=name))

    async def users(self) -> rpc_pb2.AuthUserListResponse:
        """The names of all users."""
        return await self._connections.unary(methods.USER_LIST, rpc_pb2.AuthUserListRequest())

    async def change_password(self, name: str, password: str) -> rpc_pb2.AuthUserChangePasswordResponse:
        """Change a user's password, which invalidates the user's tokens."""
        request = rpc_pb2.AuthUserChangePasswordRequest(name=name, password=password)
        return await self._connections.unary(methods.USER_CHANGE_PASSWORD, request)

    async def grant_role(self, user: str, role: str) -> rpc_pb2.AuthUserGrantRoleResponse:
        """Grant a role to a user."""
        request = rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)
        return await self._connections.unary(methods.USER_GRANT_ROLE, request)

    async def revoke_role(self, user: str, role: str) -> rpc_pb2.AuthUserRevokeRoleResponse:
        """Revoke a role from a user."""
        request = rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role)
        return await self._connections.unary(methods.USER_REVOKE_ROLE, request)

    # -- roles -----------------------------------------------------------------

    async def add_role(self, name: str) -> rpc_pb2.AuthRoleAddResponse:
        """Add a role without permissions."""
        return await self._connections.unary(methods.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=name))

    async def delete_role(self, name: str) -> rpc_pb2.AuthRoleDeleteResponse:
        """Delete a role, and revoke it from all users."""
        return await self._connections.unary(methods.ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role=name))

    async def role(self, name: str) -> rpc_pb2.AuthRoleGetResponse:
        """Return a role's permissions."""
        return await self._connections.unary(methods.ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=name))

    async def roles(self) -> rpc_pb2.AuthRoleListResponse:
        """The names of all roles."""
        return await self._connections.unary(methods.ROLE_LIST, rpc_pb2.AuthRoleListRequest())

    async def grant_permission(
        self, role: str, access: Access, keys: Keys
    ) -> rpc_pb2.AuthRoleGrantPermissionResponse:
        """Allow a role to read or write ``keys``.  Granting the same range again replaces the access."""
        bounds = _permission_range(keys)
        request = rpc_pb2.AuthRoleGrantPermissionRequest(
            name=role,
            perm=auth_pb2.Permission(
                permType=one_of("access", access, _ACCESS), key=bounds.key, range_end=bounds.range_end
            ),
        )
        return await self._connections.unary(methods.ROLE_GRANT_PERMISSION, request)

    async def revoke_permission(self, role: str, keys: Keys) -> rpc_pb2.AuthRoleRevokePermissionResponse:
        """Revoke the permission on exactly this range."""
        bounds = _permission_range(keys)
        request = rpc_pb2.AuthRoleRevokePermissionRequest(
            role=role, key=bounds.key, range_end=bounds.range_end
        )
        return await self._connections.unary(methods.ROLE_REVOKE_PERMISSION, request)


def _permission_range(keys: Keys) -> KeyRange:
    """Return the range of a permission.  Its key can't be empty, so the lowest key is a NUL byte."""
    bounds = key_range(keys)
    return bounds if bounds.key else KeyRange(b"\x00", bounds.range_end)
