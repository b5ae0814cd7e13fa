"""Errors of users, roles and permissions, with etcd's codes and texts.

Clients get a new token when they see the text of UserEmptyError, InvalidTokenError or AuthRevisionOldError,
so these texts are part of the protocol.
"""

from kvnode.status import KvError, StatusCode

__all__ = [
    "AuthError",
    "AuthFailedError",
    "AuthNotEnabledError",
    "AuthRevisionOldError",
    "CertificateOnlyError",
    "ClientHashError",
    "InvalidManagementError",
    "InvalidTokenError",
    "LoginNeededError",
    "NoPasswordUserError",
    "PasswordChangedError",
    "PermissionDeniedError",
    "PermissionNotGivenError",
    "PermissionNotGrantedError",
    "RoleEmptyError",
    "RoleExistsError",
    "RoleNotFoundError",
    "RoleNotGrantedError",
    "RootRoleMissingError",
    "RootUserMissingError",
    "UserEmptyError",
    "UserExistsError",
    "UserNotFoundError",
]


class AuthError(KvError):
    """The caller lacks a permission, or users and roles can't be changed as requested."""


class RootUserMissingError(AuthError):
    """Auth can't be enabled without a user ``root``."""

    code = StatusCode.FAILED_PRECONDITION
    text = "root user does not exist"


class RootRoleMissingError(AuthError):
    """Auth can't be enabled while the user ``root`` does not hold the role ``root``."""

    code = StatusCode.FAILED_PRECONDITION
    text = "root user does not have root role"


class UserExistsError(AuthError):
    """The name is taken."""

    code = StatusCode.FAILED_PRECONDITION
    text = "user name already exists"


class UserEmptyError(AuthError):
    """A user has no name, or a request has no user while auth is on."""

    code = StatusCode.INVALID_ARGUMENT
    text = "user name is empty"


class UserNotFoundError(AuthError):
    """No such user."""

    code = StatusCode.FAILED_PRECONDITION
    text = "user name not found"


class RoleExistsError(AuthError):
    """The name is taken."""

    code = StatusCode.FAILED_PRECONDITION
    text = "role name already exists"


class RoleEmptyError(AuthError):
    """A role has no name."""

    code = StatusCode.INVALID_ARGUMENT
    text = "role name is empty"


class RoleNotFoundError(AuthError):
    """No such role."""

    code = StatusCode.FAILED_PRECONDITION
    text = "role name not found"


class AuthFailedError(AuthError):
    """The name or the password is wrong.  The error doesn't reveal which."""

    code = StatusCode.INVALID_ARGUMENT
    text = "authentication failed, invalid user ID or password"


class NoPasswordUserError(AuthError):
    """A password was given for a user who can only use a certificate."""

    code = StatusCode.UNKNOWN
    prefix = ""  # as in etcd
    text = "auth: authentication failed, password was given for no password user"


class CertificateOnlyError(AuthError):
    """A certificate-only user can't get a password. etcd reports success, but drops the password."""

    code = StatusCode.FAILED_PRECONDITION
    text = "the user was added without a password and can't get one; delete the user and add it again"


class ClientHashError(AuthError):
    """A client's own hash of a password could take years to compare. etcd stores it."""

    code = StatusCode.INVALID_ARGUMENT
    text = "hashedPassword is not accepted; send the password itself"


class LoginNeededError(AuthError):
    """Ends a stream that needs a new token.

    UNAVAILABLE makes clients reopen the stream, so a client that knows the password logs in and resumes.
    """

    code = StatusCode.UNAVAILABLE
    text = "authentication was turned on; log in"


class PasswordChangedError(LoginNeededError):
    """The stream's token is older than its user's password."""

    text = "the user's password has changed; log in again"


class PermissionNotGivenError(AuthError):
    """A grant request has no permission."""

    code = StatusCode.INVALID_ARGUMENT
    text = "permission not given"


class PermissionDeniedError(AuthError):
    """The user does not have the required permission."""

    code = StatusCode.PERMISSION_DENIED
    text = "permission denied"


class RoleNotGrantedError(AuthError):
    """The user doesn't have the role that should be revoked."""

    code = StatusCode.FAILED_PRECONDITION
    text = "role is not granted to the user"


class PermissionNotGrantedError(AuthError):
    """The role has no permission on exactly this range."""

    code = StatusCode.FAILED_PRECONDITION
    text = "permission is not granted to the role"


class AuthNotEnabledError(AuthError):
    """Users can't log in while auth is off."""

    code = StatusCode.FAILED_PRECONDITION
    text = "authentication is not enabled"


class InvalidTokenError(AuthError):
    """This member doesn't know the token, or it has expired or is revoked."""

    code = StatusCode.UNAUTHENTICATED
    text = "invalid auth token"


class InvalidManagementError(AuthError):
    """A permission's range is empty, or a change would remove the root user or role while auth is on."""

    code = StatusCode.INVALID_ARGUMENT
    text = "invalid auth management"


class AuthRevisionOldError(AuthError):
    """Users or roles have changed since the caller was identified."""

    code = StatusCode.INVALID_ARGUMENT
    text = "revision of auth store is old"
