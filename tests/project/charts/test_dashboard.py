"""The dashboard's file. tests/project/charts/test_real_prometheus.py runs its queries."""

import json
from itertools import product

import dashboard


def test_the_chart_has_what_the_tool_writes() -> None:
    assert dashboard.FILE.read_text() == dashboard.text(), "run `make reference`"


def test_panels_have_their_own_ids_and_fill_the_grid_without_overlap() -> None:
    panels = json.loads(dashboard.FILE.read_text())["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    cells = sorted(
        cell
        for at in (panel["gridPos"] for panel in panels)
        for cell in product(range(at["y"], at["y"] + at["h"]), range(at["x"], at["x"] + at["w"]))
    )
    assert cells == list(product(range(cells[-1][0] + 1), range(24)))
