"""Fetches the status report of the archiver, the pod that writes a cluster's backups."""

import json
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from http import HTTPStatus
from typing import Final

import aiohttp

from kvoperator.clients.pod_http import ask_pod
from kvoperator.errors import OperatorError
from kvoperator.model.backup import ARCHIVER_PORT
from kvoperator.model.backup_status import ArchiverReport

__all__ = ["AskArchiver", "ask_archiver"]

AskArchiver = Callable[[str], Awaitable[ArchiverReport]]

_TIMEOUT_S: Final = 2.0
"""If a NetworkPolicy drops the connection, other work on the cluster waits this long."""


async def ask_archiver(address: str, port: int = ARCHIVER_PORT) -> ArchiverReport:
    """Return the report of the pod with this IP address.

    Raises:
        OperatorError: it doesn't answer, or not with a report.
    """
    url = f"http://[{address}]:{port}/" if ":" in address else f"http://{address}:{port}/"
    try:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=_TIMEOUT_S)) as session:
            code, text = await ask_pod(session, url)
        if code != HTTPStatus.OK:
            raise OperatorError(f"it answers with HTTP status {code}")
        fields = json.loads(text)
        # A pod of another version may have more or fewer fields.
        return ArchiverReport(**{key: fields[key] for key in asdict(ArchiverReport()) if key in fields})
    except (aiohttp.ClientError, TimeoutError, ValueError, TypeError, RecursionError) as error:
        raise OperatorError(str(error) or f"no answer within {_TIMEOUT_S:.0f} s") from error
