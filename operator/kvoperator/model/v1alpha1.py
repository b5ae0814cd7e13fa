"""Fields of a KVCluster under the names that they had in v1alpha1.

To convert between two versions, the API server would need a webhook, and without a running operator nobody
could read or delete a KVCluster. So both versions have one schema. Where v1alpha1 had other names, the schema
has both, and the operator reads the old ones here.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from kvoperator.model.quantity import parse_duration_s
from kvoperator.model.reading import SpecError

__all__ = ["with_new_names"]

_Convert = Callable[[object], object]


def _unchanged(value: object) -> object:
    return value


def _milliseconds(text: object) -> int:
    return round(_duration_s(text) * 1000)


def _seconds(text: object) -> int:
    return round(_duration_s(text))


def _duration_s(text: object) -> float:
    try:
        return parse_duration_s(str(text))
    except ValueError:
        raise ValueError("a duration such as 500ms or 1h30m") from None


def _references(names: object) -> list[dict[str, object]]:
    if not isinstance(names, list):
        raise ValueError("a list of names")
    return [{"name": name} for name in names]


_NEW_NAMES: Final[Mapping[str, tuple[str, _Convert]]] = {
    "image.pullSecrets": ("imagePullSecrets", _references),
    "podTemplate.labels": ("podTemplate.metadata.labels", _unchanged),
    "podTemplate.annotations": ("podTemplate.metadata.annotations", _unchanged),
    "podTemplate.nodeSelector": ("podTemplate.spec.nodeSelector", _unchanged),
    "podTemplate.tolerations": ("podTemplate.spec.tolerations", _unchanged),
    "podTemplate.affinity": ("podTemplate.spec.affinity", _unchanged),
    "podTemplate.topologySpreadConstraints": ("podTemplate.spec.topologySpreadConstraints", _unchanged),
    "podTemplate.priorityClassName": ("podTemplate.spec.priorityClassName", _unchanged),
    "config.quotaBytes": ("config.quota", _unchanged),
    "config.heartbeatInterval": ("config.heartbeatIntervalMilliseconds", _milliseconds),
    "config.electionTimeout": ("config.electionTimeoutMilliseconds", _milliseconds),
    "config.snapshotEntries": ("config.logCompactionEntries", _unchanged),
    "config.maxRequestBytes": ("config.maxRequestSize", _unchanged),
    "tls.clientSecretName": ("tls.client.secretName", _unchanged),
    "tls.peerSecretName": ("tls.peer.secretName", _unchanged),
    "tls.peerHostName": ("tls.peer.hostName", _unchanged),
    "tls.operatorSecretName": ("tls.operator.secretName", _unchanged),
    "repair.lostNodeTimeout": ("repair.lostNodeTimeoutSeconds", _seconds),
}
"""Each old name, the new one, and how the value is converted."""


def with_new_names(spec: Mapping[str, object]) -> dict[str, Any]:
    """Return the spec with the names of v1beta1. An old name counts only if the new one isn't set.

    Raises:
        SpecError: a value can't be converted.
    """
    converted_spec: dict[str, Any] = _copied(spec)
    for old, (new, convert) in _NEW_NAMES.items():
        section, _, name = old.partition(".")
        value = (
            converted_spec[section].pop(name, None) if isinstance(converted_spec.get(section), dict) else None
        )
        if value is None:
            continue
        try:
            converted = convert(value)
        except ValueError as error:
            raise SpecError(f"spec.{old}", value, str(error)) from None
        _set_default(converted_spec, new.split("."), converted)
    _rename_image(converted_spec)
    _drop_disabled_tls(converted_spec)
    return converted_spec


def _copied(value: Any) -> Any:
    return {key: _copied(inner) for key, inner in value.items()} if isinstance(value, Mapping) else value


def _set_default(values: dict[str, Any], path: list[str], value: object) -> None:
    for name in path[:-1]:
        inner = values.setdefault(name, {})
        if not isinstance(inner, dict):
            return
        values = inner
    values.setdefault(path[-1], value)


def _rename_image(spec: dict[str, Any]) -> None:
    """Move `image.digest`, or else `image.tag`, to `version`.

    In v1alpha1, these fields took precedence over `version`, and 0.1.0 was the only release. So they still
    win if `version` is unset or 0.1.0, which keeps old clusters from restarting with another image. Any other
    `version` must have been set later by the user, and is kept.
    """
    image = spec.get("image")
    if isinstance(image, dict):
        tag, digest = image.pop("tag", None), image.pop("digest", None)
        if (digest or tag) and spec.get("version") in (None, "", "0.1.0"):
            spec["version"] = f"@{digest}" if digest else tag


def _drop_disabled_tls(spec: dict[str, Any]) -> None:
    """Remove a `tls` section that means "no TLS".

    In v1alpha1, the section defaulted to ``{mode: Disabled, clientAuth: Require}``. So a section with neither
    a mode nor Secrets also means no TLS. ``Disabled`` with Secrets is contradictory, and is rejected because
    either guess could be wrong.
    """
    tls = spec.get("tls")
    if not isinstance(tls, dict):
        return
    mode = tls.pop("mode", None)
    has_secrets = any(value not in (None, False) for name, value in tls.items() if name != "clientAuth")
    if has_secrets and mode == "Disabled":
        requirement = "removed if the cluster uses TLS. If it doesn't, remove the Secrets from spec.tls"
        raise SpecError("spec.tls.mode", "Disabled", requirement)
    if not has_secrets and mode in (None, "Disabled"):
        del spec["tls"]
