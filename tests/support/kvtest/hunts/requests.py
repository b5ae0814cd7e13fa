"""Sends random requests to members. None may crash a member or delay its other clients.

``make hunt NAME=requests REQUESTS=1000000`` sends them to the services in this process, and a tenth as many
to three real members. For a failure in this process, it prints a short list of requests that repeats it.
"""

import argparse
import asyncio
import logging
import os
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Final

import uvloop
from kvtest.hunts.request_maker import Request, RequestMaker
from kvtest.hunts.request_report import Report, Session
from kvtest.members.asked_members import ask_members
from kvtest.members.called_services import CalledServices
from kvtest.members.local_member import MEMBER_ID
from kvtest.members.timed_member import LIMIT_S

__all__ = ["ask_state_machine", "main"]

#: Requests per store. A new store after these keeps the list of requests that reproduce a failure short.
STORE_REQUESTS: Final = 3000
#: Seconds to search for a shorter list of requests with the same failure.
SHORTEN_S: Final = 30.0


class _Store:
    """The requests to one new store. They can be repeated."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.asked: list[Request] = []

    def ask(self, report: Report, requests: Sequence[Request] | None = None) -> None:
        """Make new requests, or repeat the given ones."""
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(self._ask(report, requests))

    async def _ask(self, report: Report, requests: Sequence[Request] | None) -> None:
        with CalledServices() as services:
            session = Session()
            for request in self._made(services) if requests is None else requests:
                following: Request | None = request
                while following is not None:
                    outcome = await services.ask(following, session.token)
                    report.add(following, outcome, services.slowest_s)
                    following = session.heard(following, outcome)
            services.check_restart()

    def _made(self, services: CalledServices) -> Iterator[Request]:
        maker = RequestMaker(self.name, [MEMBER_ID])
        for _ in range(STORE_REQUESTS):
            applier = services.member.applier
            maker.revision, maker.compacted = applier.store.current_revision, applier.store.compact_revision
            maker.members = [*applier.membership.members, 1]
            self.asked.append(maker.next())
            yield self.asked[-1]

    def few_that_fail(self) -> list[Request]:
        """Return a short list of requests that still fail."""
        requests = self.asked
        part = len(requests) // 2
        until_s = time.monotonic() + SHORTEN_S
        while part:
            for start in range(len(requests) - part, -1, -part):
                if time.monotonic() > until_s:
                    return requests
                fewer = requests[:start] + requests[start + part :]
                try:
                    self.ask(Report(), fewer)
                except Exception:
                    requests = fewer
            part //= 2
        return requests

    def turn_s(self, request: Request) -> float:
        """Return the longest turn of the event loop during a request, as the median of three repetitions."""
        until = next(place for place, asked in enumerate(self.asked, 1) if asked is request)
        turns_s = []
        for _ in range(3):
            report = Report()
            self.ask(report, self.asked[:until])
            turns_s.append(
                max((turn_s for turn_s, _, asked in report.slowest if asked is request), default=0)
            )
        return median(turns_s)


def ask_state_machine(seed: int, count: int, *, slow_turn_s: float = LIMIT_S) -> Report:
    """Make random requests to the services of local members, without a network.

    It is a failure if a turn of the event loop takes longer than ``slow_turn_s``.
    """
    report = Report()
    number = 0
    while report.outcomes.total() < count:
        number += 1
        store = _Store(f"{seed}/{number}")
        try:
            store.ask(report)
            for turn_s, _, request in report.slowest:
                if turn_s > slow_turn_s and any(request is asked for asked in store.asked):
                    usual_s = store.turn_s(request)
                    if usual_s > slow_turn_s:
                        report.fail(f"{request.path} takes long", f"{usual_s * 1000:.0f} ms: {request}")
        except Exception as error:
            frame = traceback.extract_tb(error.__traceback__)[-1]
            place = f"{Path(frame.filename).name}:{frame.lineno} {frame.name}"
            if place not in report.failures:
                few = "\n".join(f"    {request}" for request in store.few_that_fail()[-20:])
                report.fail(place, f"{error!r}, by\n{few}")
    return report


def main() -> int:
    """Run and print the report. Return 1 if a request failed or was slow."""
    parser = argparse.ArgumentParser(prog="make hunt NAME=requests", description=__doc__)
    parser.add_argument(
        "--requests", type=int, default=100_000, help="number for the services in this process"
    )
    parser.add_argument(
        "--members", type=int, default=-1, help="number for real members; -1 means a tenth of --requests"
    )
    parser.add_argument("--seed", type=int, default=int.from_bytes(os.urandom(4)))
    options = parser.parse_args()
    count = options.requests // 10 if options.members < 0 else options.members
    print(f"SEED={options.seed}", flush=True)
    logging.disable(logging.WARNING)  # thousands of refused logins would hide the report
    failed = False
    begun_s = time.monotonic()
    if options.requests:
        report = ask_state_machine(options.seed, options.requests)
        print(f"{report}\n{report.outcomes.total()} requests, {time.monotonic() - begun_s:.0f} s", flush=True)
        failed = bool(report.failures)
    if count:
        begun_s = time.monotonic()
        with tempfile.TemporaryDirectory() as directory:
            report = ask_members(options.seed, count, Path(directory))
        print(f"{report}\n{report.outcomes.total()} requests to members, {time.monotonic() - begun_s:.0f} s")
        failed |= bool(report.failures)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
