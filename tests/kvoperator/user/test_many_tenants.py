"""What one tenant's rest, arrival or mistake costs the operator and the other tenants."""

import asyncio
from base64 import b64encode
from collections import Counter
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace

import pytest
from kvoperator.base.known_auth import KnownAuth
from kvoperator.clients.cache import Cache
from kvoperator.clients.kube import CLUSTERS, NAMESPACES, SECRETS, STATEFUL_SETS, USERS
from kvoperator.cluster.lanes.quotas import plan, precedence
from kvoperator.errors import (
    KubeConflictError,
    KubeRefusedError,
    KubeUnavailableError,
    MemberError,
    MemberRefusedError,
)
from kvoperator.model import auth
from kvoperator.model.quotas import StoredQuotas
from kvoperator.model.users import identity_of, identity_of_role
from kvoperator.runtime.kinds import all_kinds
from kvoperator.runtime.loops import Runtime
from kvtest.operator.accounts import _Session, pods_that_admit_users
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.world import NAME, NAMESPACE
from kvtest.waiting import until

GRANT = {"namespaceSelector": {"matchLabels": {"kv": "yes"}}, "quota": {"maxKeys": 20}}
NARROW = [{"prefix": "/a/x/", "access": "Read"}]
TOO_LARGE = {"config": {"quota": "1Ti"}}  # for the volume, which the API server does not check
FULL = MemberRefusedError("not enough memory")
FORBIDDEN = KubeRefusedError("forbidden", code=403)
BUSY = KubeUnavailableError("busy", code=429)
TIMEOUT = KubeUnavailableError("timeout", code=0)


class Teams:
    """Runs a KVUser's pass only when the runtime would, and counts passes, reads and calls to members."""

    def __init__(self, world, monkeypatch):
        self.world, self.kube, self.patch = world, world.kube, monkeypatch.setattr
        self.counts, self.due_s, self.refused = Counter(), {}, set()
        self.error = FORBIDDEN
        for name in ("accepts", "permissions_of", "users", "change", "set_quota"):
            self.patch(_Session, name, self._counted(name, getattr(_Session, name)))
        for verb in ("get", "list", "list_all", "create"):
            self.patch(self.kube, verb, self._guarded(verb, getattr(self.kube, verb)))
        self.use_cache(watches_secrets=True)

    def _counted(self, name, method):
        return lambda *arguments: self.counts.update([name]) or method(*arguments)

    def _guarded(self, verb, method):
        async def call(resource, namespace, *arguments, **options):
            if verb != "list_all" and namespace != NAMESPACE:
                self.counts[f"{verb} {resource.plural}"] += 1
            if (verb, resource, namespace) in self.refused:
                raise self.error
            return await method(resource, namespace, *arguments, **options)

        return call

    def use_cache(self, *namespaces, **options):
        def changed(resource, obj):
            if resource in (USERS, SECRETS) and obj["metadata"]["name"] == "web":
                self.due_s[obj["metadata"]["namespace"], "web"] = 0

        cache = Cache(self.kube, namespaces, on_change=changed, clock=self.world.clock, **options)
        self.world.cache = self.world.reconciler.tools.cache = cache

    def add(self, team, **spec):
        metadata = {"name": team, "namespace": "", "labels": {"kv": "yes"}}
        self.kube.put(NAMESPACES, {"kind": "Namespace", "metadata": metadata})
        head = {"apiVersion": USERS.api_version, "kind": USERS.kind}
        spec["clusterRef"] = {"name": NAME, "namespace": NAMESPACE}
        self.kube.put(USERS, head | {"metadata": {"name": "web", "namespace": team}, "spec": spec})

    def delete(self, team, *kinds):
        for kind in kinds or (USERS, SECRETS):
            self.kube.remove(kind, self.kube.find(kind, team, "web"))

    def replace_user(self, team):
        """As a backup tool does, which restores the Secret without an owner."""
        self.kube.remove(USERS, self.kube.find(USERS, team, "web"), keeps_dependents=True)
        self.add(team)

    def withdraw(self, team):
        self.kube.update(
            NAMESPACES, self.kube.find(NAMESPACES, "", team), lambda one: one["metadata"].pop("labels")
        )

    def ask_for(self, team, permissions):
        user = self.kube.find(USERS, team, "web")
        self.kube.update(USERS, user, lambda one: one["spec"].update(permissions=permissions))

    def fail(self, kind, error):
        """Have the members answer one kind of change with an error. Return a function that ends this."""
        accounts, change = self.world.accounts, self.world.accounts.change

        def failing(one):
            if isinstance(one, kind):
                raise error
            change(one)

        self.patch(accounts, "change", failing)
        return lambda: self.patch(accounts, "change", change)

    def change_password(self, team):
        secret = self.kube.find(SECRETS, team, "web")
        self.kube.update(SECRETS, secret, lambda one: one["data"].update(password=b64encode(b"new").decode()))

    def users_of(self, *teams):
        """Root, and each team's users for its password and its certificate."""
        kvusers = [self.kube.find(USERS, team, "web") for team in teams]
        certified = (identity_of(one).certificate_user(one["metadata"]["uid"]) for one in kvusers)
        return {"root", *(f"{team}/web" for team in teams), *certified}

    def status(self, team):
        return self.kube.find(USERS, team, "web")["status"]

    def reason(self, team):
        return self.status(team)["conditions"][0]["reason"]

    async def run(self, polls=3):
        world, self.counts = self.world, Counter()
        for _ in range(polls):
            await turns(world, 1, seconds=10)
            self.due_s |= dict.fromkeys(await world.users.outdated(NAMESPACE, NAME), 0)
            for key in [key for key, due_s in self.due_s.items() if due_s <= world.now_s]:
                self.counts[f"pass {key[0]}"] += 1
                with suppress(KubeUnavailableError):  # the pass stays due
                    self.due_s[key] = world.now_s + (await world.users.run_pass(*key) or 1e9)
        return self.counts


@pytest.fixture
async def teams(monkeypatch):
    teams = Teams(await settled(1, auth={"managed": True}, tls={"managed": True}), monkeypatch)
    teams.world.change_spec({"grants": [GRANT]})
    for team in "abc":
        teams.add(team)
    await teams.run()
    assert set(map(teams.reason, "abc")) == {"AllGood"}
    return teams


async def test_tenants_at_rest_cost_nothing_or_one_read_for_each_poll(teams):
    assert await teams.run(6) == {}
    teams.use_cache()
    assert await teams.run(4) == {"get secrets": 12, "pass a": 4, "pass b": 4, "pass c": 4}


async def test_an_arrival_and_a_withdrawal_concern_no_other_tenant(teams):
    teams.add("new")
    teams.withdraw("a")
    counts = await teams.run()
    assert (teams.reason("new"), teams.reason("a")) == ("AllGood", "NotGranted")
    assert [counts[name] for name in ("accepts", "pass b", "change", "permissions_of")] == [0, 0, 6 + 3, 1]


async def test_resting_tenants_follow_their_cluster_and_undo_changes_by_hand(teams):
    world = teams.world
    teams.add("new")
    world.accounts.change(auth.SetPassword("a/web", "by hand"))
    await teams.run(1)
    assert teams.reason("a") == "PasswordDriftCorrected"
    world.change_spec({"grants": [GRANT | {"prefix": "/t/{namespace}/"}]})
    await teams.run()
    assert list(world.accounts.permissions["kvuser:b/web"]) == [(b"/t/b/", b"/t/b0")]
    before = teams.kube.find(SECRETS, "b", "web")["data"]["ca.crt"]
    teams.kube.remove(SECRETS, teams.kube.find(SECRETS, NAMESPACE, "demo-client-ca"))
    world.cache.forget_secrets(NAMESPACE)
    await teams.run(6)
    assert teams.kube.find(SECRETS, "b", "web")["data"]["ca.crt"] != before
    teams.kube.remove(CLUSTERS, teams.kube.find(CLUSTERS, NAMESPACE, NAME))
    await teams.run(1)
    assert teams.reason("b") == "NotGranted"


async def test_a_change_by_hand_cant_hide_behind_one_in_flight(teams):
    teams.world.accounts.is_enabled = False
    known, session, account = KnownAuth(), _Session(teams.world, None), identity_of_role("", "kvuser:a")
    await known.read_status(session, 0)
    stamp, change = known.stamp(account), session.change

    async def overtaken(own):
        await change(auth.AddRole("by hand"))
        await known.read_status(session, 0)
        await change(own)

    session.change = overtaken
    await known.change(session, auth.AddRole("own"))
    await known.read_status(session, 0)
    assert known.stamp(account) != stamp


@pytest.mark.parametrize("watched", [(), (NAMESPACE, *"abc")])
async def test_unreadable_namespaces_lose_nothing_and_hold_up_no_deletion(teams, watched):
    teams.refused = {("get", NAMESPACES, ""), ("list_all", NAMESPACES, None)}
    teams.use_cache(*watched)
    counts = await teams.run()
    assert (counts["change"], counts["set_quota"], teams.reason("a")) == (0, 0, "Refused")
    assert "can't read namespace a and 2 more" in teams.world.condition("UsersMatch")["message"]
    teams.delete("c")
    assert (await teams.run(1))["change"] == 3

    teams.refused = {("list_all", NAMESPACES, None)}  # as with watchNamespaces
    teams.withdraw("b")
    await teams.run(2)
    assert (teams.reason("a"), teams.world.accounts.roles.keys()) == ("AllGood", teams.users_of("a"))


@pytest.mark.parametrize("error", [KubeRefusedError("no", code=403), KubeUnavailableError("busy", code=429)])
async def test_a_watch_that_cant_begin_again_hides_no_withdrawal_or_new_password(teams, error):
    list_all = teams.kube.list_all

    async def failing(resource, *arguments):
        if resource in (NAMESPACES, SECRETS):
            raise error
        return await list_all(resource, *arguments)

    teams.patch(teams.kube, "list_all", failing)
    for resource in (NAMESPACES, SECRETS):
        teams.world.cache.feeds[resource, None].is_complete = False
    teams.withdraw("a")
    teams.change_password("b")
    await teams.run()
    assert "a/web" not in teams.world.accounts.roles
    assert teams.world.accounts.accepts("b/web+next", "new")
    teams.patch(teams.kube, "list_all", list_all)
    await teams.run(15)  # the old password's grace period
    assert teams.world.accounts.accepts("b/web", "new")
    await teams.run()
    assert (await teams.run())["pass b"] == 0


async def test_an_old_password_ends_on_time_at_a_full_quota(teams):
    async def quotas(_):
        return StoredQuotas(dict(teams.world.accounts.quotas), frozenset({"/full/"}))

    teams.patch(_Session, "quotas", quotas)
    teams.add("full", anonymousCertificate=True, passwordGracePeriodSeconds=40)
    await teams.run(5)
    teams.change_password("full")
    for is_changed in (False, True):
        await teams.run()
        assert teams.reason("full") == "PrefixFull"
        assert (teams.world.accounts.passwords["full/web"] == "new") == is_changed


async def test_a_tenant_can_give_up_access_while_its_quota_is_pending(teams):
    async def refuse(*_):
        raise MemberError("not enough memory")

    async def ask_for(prefix, access):
        teams.ask_for("a", [{"prefix": prefix, "access": access}])
        await teams.run(1)
        return teams.world.accounts.permissions["kvuser:a/web"]

    teams.patch(_Session, "set_quota", refuse)
    del teams.world.accounts.quotas["/a/"]
    await teams.run(4)
    assert await ask_for("/a/x/", "ReadWrite") == {(b"/a/x/", b"/a/x0"): "readwrite"}
    assert await ask_for("/a/x/", "Read") == {(b"/a/x/", b"/a/x0"): "read"}
    assert await ask_for("/a/x/", "ReadWrite") == {(b"/a/x/", b"/a/x0"): "read"}
    assert await ask_for("/a/x/y/", "ReadWrite") == {(b"/a/x/y/", b"/a/x/y0"): "read"}
    assert teams.reason("a") == "QuotaPending"


async def test_a_refused_secret_changes_nothing_and_keeps_no_cluster_closed(teams):
    teams.refused = {("create", SECRETS, "full"), ("create", SECRETS, "a")}
    teams.add("full")
    teams.delete("a", SECRETS)
    counts = await teams.run(5)
    assert (counts["change"], counts["accepts"], teams.reason("full"), teams.reason("a")) == (
        0,
        0,
        "Refused",
        "Refused",
    )
    for is_hibernated in (True, False):
        teams.world.change_spec({"hibernated": is_hibernated})
        await teams.run(8)
    assert (pods_that_admit_users(teams.world), teams.reason("b")) == ({"demo-0": True}, "AllGood")
    teams.refused.clear()
    await teams.run(1)
    # Without its Secret, "a" has got a new password.
    assert (teams.reason("full"), teams.reason("a")) == ("AllGood", "RotatingPassword")


async def test_a_user_that_full_members_refuse_is_not_made_again_and_again(teams):
    accounts = teams.world.accounts
    teams.fail(auth.GrantRole, FULL)
    teams.add("new")
    revision = accounts.revision
    assert ((await teams.run(5))["pass a"], accounts.revision) == (0, revision + 3)


@pytest.mark.parametrize("mistake", [{"passwordSecretRef": {"name": "missing"}}, {"login": "Typo"}])
async def test_a_blocked_successor_doesnt_keep_a_deleted_login(teams, mistake):
    teams.delete("a")
    teams.add("a", **mistake)
    assert (await teams.run(5))["change"] == 3
    assert "a/web" not in teams.world.accounts.roles


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (("create", SECRETS, "a"), BUSY),
        (("create", SECRETS, "a"), TIMEOUT),
        (("get", SECRETS, "a"), TIMEOUT),
        (("get", NAMESPACES, ""), FORBIDDEN),
        (("get", NAMESPACES, ""), BUSY),
    ],
)
async def test_a_failing_api_call_ends_a_deleted_login_and_no_other(teams, call, error):
    accounts = teams.world.accounts
    teams.refused, teams.error = {call, ("list_all", NAMESPACES, None)}, error
    teams.use_cache()
    teams.delete("a")
    teams.add("a", permissions=NARROW)
    assert (await teams.run())["change"] == 2 + 3  # narrowed at once, and removed when nobody has claimed it
    assert (accounts.roles.keys(), teams.reason("a")) == (teams.users_of("b", "c"), "Refused")
    assert str(error) in teams.status("a")["conditions"][0]["message"]
    teams.refused.clear()
    await teams.run()
    assert set(map(teams.reason, "abc")) == {"AllGood"}
    assert accounts.permissions["kvuser:a/web"] == {(b"/a/x/", b"/a/x0"): "read"}


@pytest.mark.parametrize(
    ("verb", "error"),
    [("create", BUSY), ("create", KubeConflictError("conflict", code=409)), ("get", TIMEOUT)],
)
async def test_a_tenant_can_give_up_access_while_calls_for_its_secret_fail(teams, verb, error):
    accounts = teams.world.accounts
    password = accounts.passwords["a/web"]
    teams.refused, teams.error = {(verb, SECRETS, "a")}, error
    teams.delete("a", SECRETS)
    teams.ask_for("a", NARROW)
    await teams.run(1)
    assert accounts.permissions["kvuser:a/web"] == {(b"/a/x/", b"/a/x0"): "read"}
    assert accounts.passwords["a/web"] == password


@pytest.mark.parametrize("call", [("get", SECRETS, "a"), ("get", NAMESPACES, "")])
async def test_a_tenant_that_waits_for_a_busy_api_server_loses_nothing(teams, call):
    status, revision = teams.status("a"), teams.world.accounts.revision
    teams.refused, teams.error = {call, ("list_all", NAMESPACES, None)}, BUSY
    teams.use_cache()
    for _ in ("while it fails", "afterwards"):
        counts = await teams.run()
        assert (counts["pass a"], counts["permissions_of"], counts["accepts"]) == (3, 0, 0)
        assert (teams.status("a"), teams.world.accounts.revision) == (status, revision)
        teams.refused.clear()


@pytest.mark.parametrize("obstacle", [FORBIDDEN, BUSY, TOO_LARGE])
async def test_a_blocked_tenant_can_give_up_access_but_gains_none(teams, obstacle):
    accounts = teams.world.accounts
    passwords = dict(accounts.passwords)
    if obstacle is TOO_LARGE:
        teams.world.change_spec(obstacle)
    else:
        teams.refused, teams.error = {("get", NAMESPACES, ""), ("list_all", NAMESPACES, None)}, obstacle
        teams.use_cache()
    for permissions, changes in (([*NARROW, {"prefix": "/b/", "access": "Read"}], 2), (None, 0)):
        teams.ask_for("a", permissions)
        assert (await teams.run())["change"] == changes
        assert accounts.permissions["kvuser:a/web"] == {(b"/a/x/", b"/a/x0"): "read"}
    assert (teams.counts["permissions_of"], accounts.passwords) == (0, passwords)
    teams.refused.clear()
    teams.world.change_spec({"config": None})
    await teams.run()
    assert accounts.permissions["kvuser:a/web"] == {(b"/a/", b"/a0"): "readwrite"}


@pytest.mark.parametrize(
    "mistake", [TOO_LARGE | {"hibernated": True}, {"resources": {"limits": {"memory": "512m"}}}]
)
async def test_a_mistake_in_the_clusters_spec_keeps_no_access_and_changes_nothing_else(teams, mistake):
    world, accounts = teams.world, teams.world.accounts
    teams.add("stays")
    await teams.run()
    workload = deepcopy(teams.kube.find(STATEFUL_SETS, NAMESPACE, NAME))
    world.change_spec(mistake)
    counts = await teams.run()
    assert (counts["change"], counts["permissions_of"], counts["accepts"]) == (0, 0, 0)
    world.restart_operator()
    teams.use_cache()
    teams.delete("a")
    teams.add("a")
    teams.delete("b")
    teams.withdraw("c")
    assert ((await teams.run(2))["change"], accounts.roles.keys()) == (9, teams.users_of("stays"))
    world.change_spec({"grants": [GRANT | {"prefix": "/{namespace}/x/"}]})
    await teams.run(1)
    assert list(accounts.permissions["kvuser:stays/web"]) == [(b"/stays/x/", b"/stays/x0")]
    assert world.condition("Ready")["reason"] == "SpecInvalid"
    assert teams.kube.find(STATEFUL_SETS, NAMESPACE, NAME) == workload
    world.change_spec(dict.fromkeys(mistake))
    await teams.run()
    assert teams.reason("a") == teams.reason("stays") == "AllGood"


@pytest.mark.parametrize("edit", [{"paused": True}, {"grants": [GRANT | {"prefix": "typo"}]}, {"auth": None}])
async def test_an_invalid_spec_withdraws_nothing_while_paused_or_with_unknown_grants(teams, edit):
    teams.world.change_spec(TOO_LARGE | edit)
    teams.delete("a")
    teams.ask_for("b", [])
    assert (await teams.run())["change"] == 0
    assert teams.world.condition("UsersMatch")["status"] == "Unknown"
    assert (teams.reason("c"), "clusterID" in teams.status("c")) == ("ClusterNotReady", True)


@pytest.mark.parametrize("passes", [2, 3, 4])
async def test_a_spec_that_becomes_invalid_while_waking_admits_no_deleted_login(teams, passes):
    world = teams.world
    for edit, polls in (({"hibernated": True}, 8), ({"hibernated": False}, passes), (TOO_LARGE, 6)):
        world.change_spec(edit)
        await teams.run(polls)
    teams.delete("a")
    teams.add("a")
    await teams.run()
    assert "b/web" in world.accounts.roles
    assert "a/web" not in world.accounts.roles or not any(pods_that_admit_users(world).values())


@pytest.mark.parametrize(("prefix", "is_replaced"), [("/a/", False), ("/a/x/", False), ("/a/x/", True)])
async def test_members_that_refuse_a_smaller_permission_still_revoke_the_larger(teams, prefix, is_replaced):
    accounts, recover = teams.world.accounts, teams.fail(auth.GrantPermission, FULL)
    if is_replaced:  # with the same Secret
        teams.replace_user("a")
    teams.ask_for("a", [{"prefix": prefix, "access": "Read"}])
    await teams.run(1)
    assert (accounts.permissions["kvuser:a/web"], teams.reason("a")) == ({}, "ClusterNotReady")
    recover()
    await teams.run(1)
    assert accounts.permissions["kvuser:a/web"] == {auth.range_of_prefix(prefix): "read"}


async def test_a_timeout_takes_no_more_than_a_blocked_tenant_gives_up(teams):
    teams.world.change_spec(TOO_LARGE)
    recover = teams.fail(auth.GrantPermission, MemberError("timeout"))
    teams.ask_for("a", NARROW)
    await teams.run(1)
    recover()
    await teams.run(1)
    assert teams.world.accounts.permissions["kvuser:a/web"] == {(b"/a/x/", b"/a/x0"): "read"}


async def test_a_timeout_takes_no_more_than_a_narrowed_grant(teams):
    recover = teams.fail(auth.GrantPermission, MemberError("timeout"))
    teams.world.change_spec({"grants": [GRANT | {"prefix": "/{namespace}/x/"}]})
    await teams.run(2)
    assert all(teams.world.accounts.permissions[f"kvuser:{team}/web"] for team in "abc")
    assert teams.world.condition("UsersMatch")["message"].endswith("a/web, b/web, c/web (timeout)")
    recover()
    await teams.run(1)
    assert list(teams.world.accounts.permissions["kvuser:c/web"]) == [(b"/c/x/", b"/c/x0")]


async def test_a_login_ends_while_the_clusters_status_cant_be_written(teams):
    teams.world.forbidden["patchstatus", CLUSTERS.plural] = 400
    teams.delete("a")
    await teams.run(1)
    assert teams.world.accounts.roles.keys() == teams.users_of("b", "c")


async def test_a_kvuser_confirms_a_narrowing_only_when_it_is_in_effect(teams):
    teams.ask_for("a", NARROW)
    await teams.world.fill_cache()
    await teams.world.users.run_pass("a", "web")
    assert teams.status("a")["observedGeneration"] == 1
    teams.due_s.clear()
    counts = await teams.run(1)
    assert (teams.status("a")["observedGeneration"], counts["change"], counts["accepts"]) == (2, 2, 0)


async def test_a_blocked_tenant_loses_a_role_that_was_given_by_hand(teams):
    teams.refused = {("create", SECRETS, "a")}
    teams.delete("a", SECRETS)
    await teams.run(1)
    teams.world.accounts.change(auth.GrantRole("a/web", "root"))
    await teams.run(1)
    assert teams.world.accounts.roles["a/web"] == {"kvuser:a/web"}


@pytest.mark.parametrize("is_paused", [False, True])
async def test_a_successor_with_the_same_secret_takes_over_without_a_gap(teams, is_paused):
    revision = teams.world.accounts.revision
    teams.replace_user("a")
    for state in (is_paused, False):
        teams.world.change_spec({"paused": state})
        await teams.run()
    assert (teams.reason("a"), teams.world.accounts.revision) == ("AllGood", revision)


async def test_a_kvuser_whose_status_was_never_written_keeps_its_account(teams):
    teams.kube.update(USERS, teams.kube.find(USERS, "a", "web"), lambda user: user.pop("status"))
    teams.world.restart_operator()
    await turns(teams.world, 3, seconds=10)
    assert "a/web" in teams.world.accounts.roles


async def test_a_tenant_whose_secret_cant_be_written_keeps_its_login_and_is_told(teams):
    teams.refused, teams.error = {("create", SECRETS, "a")}, TIMEOUT
    teams.delete("a", SECRETS)
    assert ((await teams.run())["change"], teams.reason("a")) == (0, "Refused")


async def test_at_the_limits_of_rules_only_the_greedy_and_the_late_wait(teams):
    teams.patch(precedence, "_MAX_RULES", 8)
    for team, count in (("greedy", 9), ("modest", 1)):
        teams.add(team, quotas=[{"prefix": f"/{team}/{number}/", "maxKeys": 1} for number in range(count)])
        await teams.run()
    assert (teams.reason("greedy"), teams.reason("modest")) == ("QuotaNotSet", "AllGood")
    teams.patch(precedence, "_MAX_RULES", 5)
    for module in (plan, precedence):
        teams.patch(module, "MEMBERS_MAX_RULES", 5)
    teams.add("0-late")
    await teams.run()
    assert (teams.reason("0-late"), len(teams.world.accounts.quotas)) == ("QuotaPending", 5)
    teams.withdraw("a")
    await teams.run()
    assert teams.reason("0-late") == "AllGood"


async def test_both_sides_see_the_usage_and_small_changes_cause_no_pass(teams):
    async def quotas(_):
        return StoredQuotas(dict(teams.world.accounts.quotas), used={"/a/": ratio})

    teams.patch(_Session, "quotas", quotas)
    sample = teams.world.reconciler.tools.metrics.registry.get_sample_value
    labels = {"namespace": NAMESPACE, "name": NAME, "tenant": "a"}
    for ratio, shown, passes in ((0.44, "40%", 1), (0.46, "40%", 0), (0.87, "90%", 1)):
        assert ((await teams.run())["pass a"], teams.status("a")["quotaUsed"]) == (passes, shown)
        assert sample("kvoperator_tenant_quota_used_ratio", labels) == ratio


async def test_an_edit_overtakes_arrivals_and_the_runtime_wakes_whom_it_concerns(teams):
    world, started = teams.world, []

    async def run_pass(namespace, _):
        started.append(namespace)
        if namespace.startswith("new"):
            await asyncio.Event().wait()
        return 1e9

    for number in range(30):
        teams.add(f"new{number}")
    await world.fill_cache()
    reconcilers = {CLUSTERS: world.reconciler, USERS: world.users}
    world.reconciler.run_pass = world.users.run_pass = run_pass
    kinds = [
        replace(kind, spread_s=0, make_reconciler=lambda _, kind=kind: reconcilers[kind.resource])
        for kind in all_kinds()
        if kind.resource in reconcilers
    ]
    runtime = Runtime(kinds, world.reconciler.tools, concurrency=16, on_lost=print)
    runtime.trigger(CLUSTERS, (NAMESPACE, NAME))
    await until(lambda: len(started) == 1 + 4)
    runtime.object_changed(NAMESPACES, teams.kube.find(NAMESPACES, "", "a"))
    await until(lambda: started.count(NAMESPACE) == 2)
    runtime.object_changed(USERS, teams.kube.find(USERS, "a", "web"))
    await until(lambda: "a" in started and started.count(NAMESPACE) == 3)
    await runtime.stop()
    assert len(started) == 3 + 4 + 1


async def test_users_match_does_not_rest_on_kvusers_that_can_no_longer_be_listed(teams):
    world, feed = teams.world, teams.world.cache.feeds[USERS, None]
    teams.refused = {("list_all", USERS, None)}
    with pytest.raises(KubeRefusedError):
        await feed.relist()
    teams.delete("a")
    await world.reconciler.run_pass(NAMESPACE, NAME)
    assert world.condition("UsersMatch")["reason"] == "UsersNotChecked"
    teams.refused.clear()
    await teams.run()
    assert world.condition("UsersMatch")["status"] == "True"
    assert world.accounts.roles.keys() == teams.users_of("b", "c")
