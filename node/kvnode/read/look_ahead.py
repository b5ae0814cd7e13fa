"""Speeds up paginated lists of large values.

Large values are kept in separate files, and LevelDB stores only their locations.  Looking up each key's
location takes as long as all the other work of a list.  One scan for many locations is faster, but pays off
only for more keys than one page has.  So after serving a page, the member scans for the locations of the next
several pages, and caches them (``mvcc.stored.locate``).
"""

from operator import itemgetter
from typing import Final

from kvnode.base.steps import Steps
from kvnode.mvcc import stored
from kvnode.mvcc.revision import Versions, extended, keys_of, versions_of
from kvnode.pb.rpc_pb2 import RangeRequest
from kvnode.read.range_read import STEP_KEYS, RangeRead, has_filter, versions_at
from kvnode.read.ranges import stop_of
from kvnode.storage.values.files import LARGE_BYTES

__all__ = ["LookAhead", "is_later_page"]

#: A request looks at most this many pages ahead, so that a small one causes little work.
_MAX_PAGES_AHEAD: Final = 64
_MIN_PAGE_PAIRS: Final = 50
_SAMPLED_PAIRS: Final = 16


def is_later_page(request: RangeRequest) -> bool:
    """Whether a request seems to ask for the second or a later page of a list.

    Such a request has a limit and a fixed revision.  Looking ahead after a first page would often be wasted,
    because many clients never ask for a second.
    """
    return (
        request.revision > 0
        and request.limit >= _MIN_PAGE_PAIRS
        and request.sort_target == RangeRequest.KEY
        and request.sort_order != RangeRequest.DESCEND
        and not (request.keys_only or has_filter(request))
    )


class LookAhead:
    """Decides when to look ahead.  All lists of a member share one instance."""

    def __init__(self) -> None:
        #: Lists must read this many pairs before the next scan.  That bounds the cost of useless scans.
        self._pairs_until_scan = 0

    def after(self, page: RangeRead, steps: Steps[None]) -> Steps[None]:
        """Run the steps that read a page, and then look ahead if that is due."""
        yield from steps
        self._pairs_until_scan = max(self._pairs_until_scan - len(page.stored.versions), 0)
        if (
            self._pairs_until_scan
            or page.count < 2 * page.request.limit
            or not _has_scattered_references(page)
        ):
            return
        sample = yield from _next_versions(page, _SAMPLED_PAIRS)
        if _is_located(page, sample):
            return
        limit = page.request.limit
        self._pairs_until_scan = min(
            page.count - limit, _MAX_PAGES_AHEAD * limit, stored.records_ahead(page.view.check().engine)
        )
        ahead = yield from _next_versions(page, self._pairs_until_scan)
        yield from stored.locate(page.view.check().engine, ahead)


def _has_scattered_references(page: RangeRead) -> bool:
    """Whether the page has large values that were written at very different times.

    Reading the page has cached their locations.  If none are cached, the values are in LevelDB itself.
    """
    return (
        page.pair_bytes >= LARGE_BYTES
        and stored.is_scattered(page.stored.versions[: stored.STEP_RECORDS])
        and _is_located(page, page.stored.versions)
    )


def _is_located(page: RangeRead, versions: Versions) -> bool:
    """Whether most of the first few versions have the location of their value cached."""
    keys = keys_of(list(versions[:_SAMPLED_PAIRS]))
    return 2 * page.view.check().engine.located.count(keys) > len(keys)


def _next_versions(page: RangeRead, keys: int) -> Steps[Versions]:
    """Return the versions of roughly the next ``keys`` keys after a page."""
    found = versions_of()
    after = page.last_key
    stop = stop_of(page.request.range_end)
    for done in range(0, keys, STEP_KEYS):
        if done:
            yield None
        versions, last = versions_at(
            page.view.check(), after + b"\0", stop, page.revision, min(keys - done, STEP_KEYS)
        )
        found = extended(found, list(map(itemgetter(1), versions)))
        if last is None:
            break
        after = last
    return found
