"""The hostile administrator, with a real API server, StatefulSet controller and garbage collector.

Hypothesis chooses the seed and the pauses between acts. ``make hunt NAME=administrator DAYS=100`` tries more.
"""

import asyncio
import os
import traceback
from collections.abc import Callable

import pytest
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvtest.operator.admin import Administrator, recover
from kvtest.operator.apiserver import ApiServer, running_controllers
from kvtest.operator.server_world import CONTROLLERS, ServerWorld
from kvtest.operator.world import NAMESPACE

pytestmark = [pytest.mark.outside, pytest.mark.nightly]

DAYS = int(os.environ.get("KVOPERATOR_DAYS", "5"))
SEEDS = st.integers(0, 999)


class Day(RuleBasedStateMachine):
    """One KVCluster, from its creation until it has recovered from what people did."""

    def __init__(self, server: ApiServer) -> None:
        super().__init__()
        self._server = server
        self._runner = asyncio.Runner()
        self._has_failed = True
        """True also until the cluster exists."""

    @initialize(seed=SEEDS, replicas=st.sampled_from([1, 3]), fault_rate=st.sampled_from([0, 0.02]))
    def found(self, seed: int, replicas: int, fault_rate: float) -> None:
        async def found() -> None:
            self._client = KubeClient(await log_in())
            self._world = ServerWorld(self._server, self._client, seed, replicas=replicas)
            self._administrator = Administrator(self._world)
            await self._world.settle()
            self._world.fault_rate, self._has_failed = fault_rate, False

        self._run(found())

    def _run(self, work) -> None:
        try:
            self._runner.run(work)
        except Exception:
            traceback.print_exc()  # If its replay passes, Hypothesis reports only that the runs differ.
            raise

    async def _turns(self, count: int, act: Callable[[], object] = lambda: None) -> None:
        """Do something. Then run the operator and the simulated parts a few times."""
        world = self._world
        try:
            act()
            for _ in range(count):
                world.now_s += 1
                world.run_controllers()
                await world.operator_pass()
                world.check()
        except AssertionError as error:
            self._has_failed = True
            raise AssertionError("\n".join([repr(error), *world.log[-80:]])) from error

    # With a rule for each kind of event, Hypothesis chose very few acts of the administrator.
    @rule(turns=st.integers(0, 8))
    def act(self, turns: int) -> None:
        world, random = self._world, self._world.random

        def act() -> None:
            world.commit(random.choice([1, 10, 100]))
            if random.random() < 0.15:
                world.set_replicas(random.choice([1, 3, 5]))
            if random.random() < 0.15:
                world.break_something()
            self._administrator.act()

        self._run(self._turns(turns, act))

    def teardown(self) -> None:
        async def end() -> None:
            try:
                if not self._has_failed:
                    await recover(self._administrator)
            except AssertionError as error:
                raise AssertionError("\n".join([repr(error), *self._world.log[-80:]])) from error
            finally:
                await self._world.close()
                await self._client.close()

        with self._runner:
            self._run(end())


@pytest.mark.timeout(200 * max(DAYS, 5))
@pytest.mark.slow
def test_no_manual_change_makes_the_operator_delete_data(
    api_server: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(api_server.kubeconfig()))
    api_server.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})
    with running_controllers(api_server, CONTROLLERS):
        # Don't shrink failures: the controllers' timing makes every run different.
        run_state_machine_as_test(
            lambda: Day(api_server),
            settings=settings(max_examples=DAYS, stateful_step_count=12, phases=[Phase.generate]),
        )
