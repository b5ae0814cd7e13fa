"""What people ask for, and what an account allows. Unlike the operator, it tries sample keys."""

from typing import Final, NamedTuple

from kvoperator.clients.kube import NAMESPACES, SECRETS, USERS, Manifest
from kvoperator.manifests.credentials import content_of, secret_with
from kvoperator.model.common_metadata import CommonMetadata
from kvoperator.model.names import ALLOW_USERS
from kvtest.operator.world import NAME, NAMESPACE, World

__all__ = ["BY_LABEL", "LOGIN", "TEAMS", "Team"]

LOGIN: Final = "login"
BY_LABEL: Final = {"namespaceSelector": {"matchLabels": {"kv": "yes"}}}
_KEYS: Final = ("k", "x/k", "x/l", "x/z/k", "y/k")


class Team(NamedTuple):
    """A namespace, and its KVUser `web`. Access is a set of texts such as "read /a/x/k", and `LOGIN`."""

    namespace: str

    @property
    def user(self) -> str:
        return "web" if self.namespace == NAMESPACE else f"{self.namespace}/web"

    def kvuser(self, world: World) -> Manifest | None:
        return world.kube.find(USERS, self.namespace, "web")

    def password(self, world: World, secret: str = "web") -> str:
        return content_of(world.kube.find(SECRETS, self.namespace, secret)).get("password", b"").decode()

    def _samples(self) -> list[tuple[str, str]]:
        keys = ["/other", *(f"/{self.namespace}/{key}" for key in _KEYS)]
        return [(use, key) for use in ("read", "write") for key in keys]

    def held(self, world: World) -> set[str]:
        accounts = world.accounts
        return {
            f"{use} {key}"
            for role in accounts.roles.get(self.user, ())
            for (start, end), access in accounts.permissions[role].items()
            for use, key in self._samples()
            if use in access and start <= key.encode() < (b"\xff" if end == b"\0" else end or start + b"\0")
        } | ({LOGIN} if self.user in accounts.roles else set())

    def wanted(self, world: World, grants: list[Manifest]) -> set[str]:
        kvuser, granted = self.kvuser(world), self._granted_prefix(world, grants)
        if kvuser is None or granted is None:
            return set()
        asked = kvuser["spec"].get("permissions")
        if asked is None:
            asked = [{"prefix": granted, "access": "ReadWrite"}] if granted else []
        return {LOGIN} | {
            f"{use} {key}"
            for entry in asked
            for use, key in self._samples()
            if use in entry["access"].lower() and key.startswith(granted)
            if (key == entry["key"] if "key" in entry else key.startswith(entry["prefix"]))
        }

    def _granted_prefix(self, world: World, grants: list[Manifest]) -> str | None:
        if self.namespace == NAMESPACE:
            return ""
        selector = {"matchLabels": world.kube.find(NAMESPACES, "", self.namespace)["metadata"]["labels"]}
        matching = [grant for grant in grants if grant.get("namespace") == self.namespace]
        matching += [grant for grant in grants if grant.get("namespaceSelector") == selector]
        return (
            matching[0].get("prefix", "/{namespace}/").format(namespace=self.namespace) if matching else None
        )

    def random_permissions(self, world: World) -> list[Manifest] | None:
        choose, top = world.random.choice, f"/{self.namespace}/"
        places = [{"prefix": top + folder} for folder in ("", "x/", "x/z/", "y/")]
        places += [{"prefix": ""}, {"key": f"{top}x/k"}]
        entries = [
            choose(places) | {"access": choose(["Read", "Write", "ReadWrite", "ReadWrite"])}
            for _ in range(choose([0, 1, 1, 2, 2, 3]))
        ]
        return choose([entries, entries, entries, None])

    def create(self, world: World, permissions: list[Manifest] | None, *, brings_password: bool) -> None:
        spec = {"clusterRef": {"name": NAME, "namespace": NAMESPACE}, "permissions": permissions}
        if brings_password:
            metadata = {"name": "vault", "namespace": self.namespace, "annotations": {ALLOW_USERS: "web"}}
            content = {"password": b"%x" % world.random.getrandbits(64)}
            world.kube.put(SECRETS, secret_with(content, metadata, None, CommonMetadata()))
            spec["passwordSecretRef"] = {"name": "vault"}
        head = {"apiVersion": USERS.api_version, "kind": USERS.kind}
        world.kube.put(USERS, head | {"metadata": {"name": "web", "namespace": self.namespace}, "spec": spec})

    def edit(self, world: World, **fields: object) -> None:
        if kvuser := self.kvuser(world):
            world.say(f"{self.user}: {fields}")
            world.kube.update(USERS, kvuser, lambda live: live["spec"].update(fields))

    def delete(self, world: World) -> None:
        for resource, name in ((USERS, "web"), (SECRETS, "web"), (SECRETS, "vault")):
            if live := world.kube.find(resource, self.namespace, name):
                world.kube.remove(resource, live)

    def label(self, world: World, value: str) -> None:
        world.say(f"namespace {self.namespace}: kv={value}")
        metadata = {"name": self.namespace, "namespace": "", "labels": {"kv": value}}
        if live := world.kube.find(NAMESPACES, "", self.namespace):
            world.kube.update(NAMESPACES, live, lambda namespace: namespace["metadata"].update(metadata))
        else:
            world.kube.put(NAMESPACES, {"kind": NAMESPACES.kind, "metadata": metadata})


TEAMS: Final = (Team("a"), Team("b"), Team(NAMESPACE))
