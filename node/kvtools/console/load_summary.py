"""The top of the Load page: four figures, and the latest point of each chart."""

from collections.abc import Sequence
from typing import Final

from kvclient.keys import as_bytes

from kvtools.console.messages import Json, to_wire
from kvtools.load.report import ORDERS, Forecast, Load, Report, Space
from kvtools.output.go_text import size

__all__ = ["summary_of"]

_DAY_S: Final = 86400


def summary_of(report: Report, space: Space, order: str) -> Json:
    forecast = _forecast(space)
    return {
        "clients": _measured(report.clients, order),
        "prefixes": _measured(report.prefixes, order),
        "refused": _measured(report.clients, "refused"),
        "space": {
            "used": space.used_bytes,
            "quota": space.quota_bytes,
            # In the units of the page's tables.
            "used_text": size(space.used_bytes),
            "quota_text": size(space.quota_bytes),
            "full_in_s": forecast.full_in_s,
            "period_s": forecast.period_s,
        },
    }


def _measured(loads: Sequence[Load], order: str) -> Json:
    """Return the sum, and the names with their values, the highest first."""
    values = [(load, sum(getattr(load, field) for field in ORDERS[order])) for load in loads]
    named = [(to_wire(as_bytes(load.name)), value) for load, value in values if value and load.kind != "rest"]
    return {"total": sum(value for _, value in values), "top": sorted(named, key=lambda row: -row[1])}


def _forecast(space: Space) -> Forecast:
    """Prefer the long-term forecast, which includes compactions, unless a surge will soon fill the store."""
    recent, lasting = space.recent, space.lasting
    is_urgent = recent.full_in_s is not None and recent.full_in_s < _DAY_S
    return recent if is_urgent and recent.bytes_per_s > 2 * lasting.bytes_per_s else lasting
