"""The user's variables, volumes and service account for the members' pods."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from kvoperator.model import names
from kvoperator.model.reading import Reader, SpecError

__all__ = ["PodExtras", "read_pod_extras"]

_RESERVED_VARIABLES: Final = (
    "POD_NAME",
    "POD_NAMESPACE",
    "INITIAL_CLUSTER",
    "KVNODE_TERMINATION_LOG",
    "ETCD_CONFIG_FILE",
    "ETCD_PEER_DOMAIN",
    "ETCD_QUOTA_BACKEND_BYTES",
    names.INITIAL_STATE,
)
_RESERVED_VOLUMES: Final = ("data", "tmp", "quota", names.BACKUP_VOLUME)
_RESERVED_PATHS: Final = ("/var/lib/kvnode/", "/etc/kvcluster/", "/tmp/")

_Entries = tuple[Mapping[str, Any], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PodExtras:
    """Entries as in a Pod."""

    env: _Entries = ()
    volumes: _Entries = ()
    mounts: _Entries = ()
    service_account: str | None = None


def read_pod_extras(reader: Reader) -> PodExtras | None:
    """Read these fields of ``spec.podTemplate.spec``. Return None if none is set."""
    for variable in reader.sections("env"):
        name = variable.required_text("name")
        if name in _RESERVED_VARIABLES or name.startswith("ETCD_FORCE_NEW_CLUSTER"):
            raise SpecError(variable.path("name"), name, "a variable that isn't reserved for the operator")
    volumes = set()
    for volume in reader.sections("volumes"):
        name = volume.required_text("name")
        if name in _RESERVED_VOLUMES or name.endswith("-tls"):
            raise SpecError(volume.path("name"), name, "none of data, tmp, quota, backup and *-tls")
        volumes.add(name)
    for mount in reader.sections("volumeMounts"):
        name, path = mount.required_text("name"), mount.required_text("mountPath")
        if name not in volumes:
            raise SpecError(mount.path("name"), name, f"the name of an entry of {reader.path('volumes')}")
        if f"{path}/".startswith(_RESERVED_PATHS):
            raise SpecError(mount.path("mountPath"), path, "outside /var/lib/kvnode, /etc/kvcluster and /tmp")
    env, found_volumes, mounts = (
        tuple(entry for entry in reader.values(name) if isinstance(entry, Mapping))
        for name in ("env", "volumes", "volumeMounts")
    )
    account = reader.text("serviceAccountName")
    extras = PodExtras(env=env, volumes=found_volumes, mounts=mounts, service_account=account)
    return None if extras == PodExtras() else extras
