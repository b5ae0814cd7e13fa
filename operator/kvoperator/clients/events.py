"""Kubernetes Events, which `kubectl describe` shows."""

import logging
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final

from kvoperator.clients.kube import EVENTS, KubeApi
from kvoperator.errors import KubeError, KubeRefusedError
from kvoperator.model.messages import shortened
from kvoperator.model.status import to_timestamp

__all__ = ["Event", "EventRecorder"]

logger = logging.getLogger(__name__)

_MAX_MESSAGE: Final = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """Something that happened to an object; ``reason`` is one CamelCase word."""

    reason: str
    message: str
    is_warning: bool = False
    annotations: Mapping[str, str] = field(default_factory=dict)
    """Details for programs."""


class EventRecorder:
    """Posts Events. An Event that can't be posted is only logged."""

    def __init__(self, kube: KubeApi, reporter: str) -> None:
        self._kube = kube
        self._reporter = reporter
        self.refusals: dict[str, str] = {}
        """By namespace: why the last Event was refused. Kubernetes' own Events may be refused too."""
        self._posted_once: set[tuple[str, str]] = set()

    async def post_once(self, about: Mapping[str, Any], event: Event) -> None:
        """For a lasting state that the status shows only at times. The operator forgets at its restart."""
        if (key := (about["metadata"]["uid"], event.reason)) not in self._posted_once:
            self._posted_once.add(key)
            await self.post(about, event)

    async def post(self, about: Mapping[str, Any], event: Event) -> None:
        metadata = about["metadata"]
        now = to_timestamp(time.time())
        log = logger.warning if event.is_warning else logger.info
        log(
            "event",
            extra={
                "object": f"{metadata['namespace']}/{metadata['name']}",
                "reason": event.reason,
                "text": event.message,
            },
        )
        body = {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {
                "generateName": f"{metadata['name']}.",
                "namespace": metadata["namespace"],
                "annotations": dict(event.annotations),
            },
            "involvedObject": {
                "apiVersion": about["apiVersion"],
                "kind": about["kind"],
                "namespace": metadata["namespace"],
                "name": metadata["name"],
                "uid": metadata["uid"],
                "resourceVersion": metadata.get("resourceVersion"),
            },
            "type": "Warning" if event.is_warning else "Normal",
            "reason": event.reason,
            "message": shortened(event.message, _MAX_MESSAGE),
            "source": {"component": "kvoperator"},
            "reportingComponent": "kvcluster.dev/kvoperator",
            "reportingInstance": self._reporter,
            "action": event.reason,
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        try:
            await self._kube.create(EVENTS, metadata["namespace"], body)
            self.refusals.pop(metadata["namespace"], None)
        except KubeError as error:
            if isinstance(error, KubeRefusedError) or error.code == HTTPStatus.INTERNAL_SERVER_ERROR:
                self.refusals[metadata["namespace"]] = shortened(str(error), _MAX_MESSAGE)
            logger.warning("could not post an Event", extra={"error": str(error)})
