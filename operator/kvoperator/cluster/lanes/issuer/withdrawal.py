"""Ends the renewal of certificates whose issuer has lost its consent.

Consent is the administrator's permission for a namespace to use an issuer (see `model.consent`). This check
is separate from `issuer.lane`, which doesn't run while the spec is paused or invalid.
"""

import logging

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import Manifest
from kvoperator.cluster.lanes.issuer.lane import CERTIFICATES
from kvoperator.errors import KubeError
from kvoperator.model import names
from kvoperator.model.conditions import ConditionType
from kvoperator.model.tls import IssuerRef

__all__ = ["end_renewals"]

logger = logging.getLogger(__name__)


async def end_renewals(tools: Tools, cluster: Manifest) -> bool:
    """Delete the Certificates whose issuer has lost its consent. Return whether the check was made.

    Their Secrets stay, so the members still serve.
    """
    conditions = (cluster.get("status") or {}).get("conditions") or ()
    if not tools.consent.is_enforced or all(
        condition.get("type") != ConditionType.ISSUER_READY for condition in conditions
    ):
        return False
    namespace = cluster["metadata"]["namespace"]
    labels = names.common_labels(cluster["metadata"]["name"], "certificate")
    try:
        for certificate in await tools.kube.list(CERTIFICATES, namespace, labels=labels):
            name, uid = certificate["metadata"]["name"], certificate["metadata"]["uid"]
            if tools.consent.issuer_problem(namespace, IssuerRef(**certificate["spec"]["issuerRef"])):
                await tools.guard.confirm()
                logger.warning("deleting Certificate %s/%s: its issuer has lost its consent", namespace, name)
                await tools.kube.delete(CERTIFICATES, namespace, name, uid=uid, keeps_dependents=True)
    except KubeError as error:
        if error.code != 404:  # without cert-manager, nothing is renewed
            logger.warning("can't check the consent of the Certificates in %s: %s", namespace, error)
            return False
    return True
