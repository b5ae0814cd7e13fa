"""The call behind the Load page: the heaviest clients and prefixes, and the usage of quotas."""

import asyncio
import time
from dataclasses import asdict, replace
from typing import Final

from kvclient.keys import as_bytes

from kvtools.console.load_summary import summary_of
from kvtools.console.messages import Answers, RefusedError, to_wire
from kvtools.console.store import Store
from kvtools.load.report import ORDERS
from kvtools.load.survey import survey
from kvtools.load.view import lines_of, tables_of

__all__ = ["load"]

_REFRESH_INTERVAL_S: Final = 2.0
_MAX_ROWS: Final = 100


async def load(store: Store, limit: int = 10, order: str = "cost") -> Answers:
    """Answer with a summary, and the warnings and tables of `kvctl top`, until the page stops the call."""
    if order not in ORDERS or not 1 <= limit <= _MAX_ROWS:
        raise RefusedError(f"limit must be from 1 to {_MAX_ROWS}, and order one of {', '.join(ORDERS)}")
    while True:
        report = await survey(store.client, limit, order)
        tables = [asdict(table) for table in tables_of(report)]
        for row in (row for table in tables for row in table["rows"]):
            row["prefix"] = to_wire(as_bytes(row["prefix"]))
        space = report.space
        # Pass a quota of 0 to suppress the forecast lines.  The summary shows the relevant forecast.
        lines = lines_of(replace(report, space=space and replace(space, quota_bytes=0)))
        yield {
            "time": time.time(),
            "summary": space and summary_of(report, space, order),
            "lines": [asdict(line) for line in lines if line.level],
            "tables": tables,
            "has_no_quotas": not (report.quotas or report.error or report.quota_error),
        }
        await asyncio.sleep(_REFRESH_INTERVAL_S)
