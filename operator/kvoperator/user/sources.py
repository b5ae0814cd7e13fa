"""Reads the Secrets that a KVUser refers to.

The KVUser's author may have no access to them, so each Secret must allow the use with an annotation (its
consent).
"""

from dataclasses import dataclass

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import SECRETS, Manifest, has_labels
from kvoperator.manifests.credentials import content_of
from kvoperator.model import names
from kvoperator.model.conditions import Reason
from kvoperator.model.consent import consent_for_user
from kvoperator.model.users import qualified_name
from kvoperator.user.cluster import UserCluster
from kvoperator.user.status import BlockedError

__all__ = ["SecretReader"]


@dataclass(slots=True)
class SecretReader:
    tools: Tools
    cluster: UserCluster
    kvuser: Manifest
    warning: str = ""
    """Names a Secret that was used without consent."""

    async def read(self, name: str) -> dict[str, bytes]:
        """The content of a Secret that the KVUser names.

        A cluster's own credentials are refused even with consent.
        """
        secret = await self.tools.kube.get(SECRETS, self.kvuser["metadata"]["namespace"], name)
        is_managed = secret and has_labels(secret, {"app.kubernetes.io/managed-by": names.FIELD_MANAGER})
        if is_managed or self.cluster.needs_secret(name):
            message = f"Secret {name} belongs to a cluster or another KVUser, so the operator doesn't copy it"
            raise BlockedError(Reason.SPEC_INVALID, message)
        if secret is not None:
            self.require_consent(secret)
        return content_of(secret)

    def require_consent(self, secret: Manifest) -> None:
        metadata = self.kvuser["metadata"]
        is_same_namespace = secret["metadata"]["namespace"] == metadata["namespace"]
        if missing := consent_for_user(
            secret, metadata["name"] if is_same_namespace else qualified_name(self.kvuser)
        ):
            if self.tools.consent.is_enforced or not is_same_namespace:
                raise BlockedError(Reason.NOT_ALLOWED, missing.message)
            self.warning = self.tools.consent.explain(missing.message)
