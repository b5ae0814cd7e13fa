import asyncio
import logging
import os

from kvtest.operator.waits.cell import CELLS, Cell
from kvtest.operator.world import InvariantError


async def main() -> int:
    """ONLY has words of which a cell's name must have all."""
    words = set(os.environ.get("ONLY", "").split())
    names = [name for name in CELLS if words <= set(name.split("/"))]
    failures, outages = 0, {}
    for name in names:
        cell = Cell(name)
        try:
            await cell.play()
            if cell.has_ended_alone:
                outages[name] = cell.longest_outage_s
        except InvariantError as error:
            failures += 1
            print(error, flush=True)
    print(f"{len(names)} cells, {failures} failures")
    for name in sorted(outages, key=outages.get)[-3:]:
        print(f"{name} serves again by itself after {outages[name]:.0f} s")
    return 1 if failures else 0


logging.disable()
raise SystemExit(asyncio.run(main()))
