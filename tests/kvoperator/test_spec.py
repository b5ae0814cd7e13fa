"""Parsing of specs, and the messages for invalid ones."""

from typing import Any

import pytest
from kvoperator.manifests.agent import storage_of, uri_of
from kvoperator.model import names
from kvoperator.model.quantity import duration_text, parse_quantity, same_quantity
from kvoperator.model.reading import SpecError
from kvoperator.model.snapshot import file_of_uri, parse_snapshot_spec
from kvoperator.model.spec import parse_cluster_spec


@pytest.mark.parametrize(
    ("spec", "field", "bound"),
    [
        pytest.param({"replicas": 2}, "spec.replicas", "1, 3, 5 or 7", id="replicas"),
        pytest.param({"replicas": 0}, "spec.replicas", "spec.hibernated", id="no-replicas"),
        pytest.param({"replicas": "3"}, "spec.replicas", "a whole number", id="replicas-text"),
        pytest.param({"storage": {"size": "0"}}, "spec.storage.size", "a quantity above 0", id="size"),
        pytest.param(
            {"config": {"electionTimeoutMilliseconds": 400}},
            "spec.config.electionTimeoutMilliseconds",
            "at least 500",
            id="election",
        ),
        pytest.param({"config": {"quota": "20Gi"}}, "spec.config.quota", "storage.size (10Gi)", id="quota"),
        pytest.param(
            {"config": {"autoCompaction": {"retentionSeconds": 1, "retentionRevisions": 1}}},
            "spec.config.autoCompaction.retentionRevisions",
            "removed",
            id="two-retentions",
        ),
        pytest.param({"tls": {}}, "spec.tls.client.secretName", "set", id="tls-without-secrets"),
        pytest.param(
            {"tls": {"cilent": {"secretName": "a"}}},
            "spec.tls.cilent",
            "removed: the fields of spec.tls are allowPlaintext, authorityGeneration, "
            "authorityLifetimeSeconds, certificateLifetimeSeconds, client, clientAuth, issuerRef, managed, "
            "operator, overlapSeconds, peer",
            id="misspelt-field",
        ),
        pytest.param(
            {"tls": {"clientSecretName": "a"}}, "spec.tls.clientSecretName", "removed", id="old-name"
        ),
        pytest.param({"bootstrap": {"restore": {}}}, "spec.bootstrap.restore", "exactly one", id="restore"),
        pytest.param(
            {"podTemplate": {"metadata": {"labels": {"kvcluster.dev/role": "x"}}}},
            "spec.podTemplate.metadata.labels",
            "outside the operator's own",
            id="reserved-label",
        ),
        pytest.param(
            {"resources": {"limits": {"memory": "much"}}},
            "spec.resources.limits.memory",
            "a quantity",
            id="resources",
        ),
        pytest.param(
            {"repair": {"lostNodeTimeoutSeconds": 60}}, "spec.repair.lostNodeTimeoutSeconds", "300", id="lost"
        ),
        pytest.param({"paused": "yes"}, "spec.paused", "true or false", id="paused"),
        pytest.param({"antiAffinity": "Some"}, "spec.antiAffinity", "Preferred or Required", id="affinity"),
    ],
)
def test_a_mistake_names_field_value_and_bound(spec: dict[str, Any], field: str, bound: str) -> None:
    with pytest.raises(SpecError) as caught:
        parse_cluster_spec(spec)
    assert caught.value.field == field
    assert bound in str(caught.value)


def test_everything_has_a_default() -> None:
    spec = parse_cluster_spec({})
    assert (spec.replicas, spec.storage_size, spec.tls, spec.restore) == (3, "10Gi", None, None)


def test_the_operators_certificate_is_the_clients_unless_named() -> None:
    secrets = {"client": {"secretName": "a"}, "peer": {"secretName": "b"}}
    default = parse_cluster_spec({"tls": secrets}).tls
    named = parse_cluster_spec({"tls": {**secrets, "operator": {"secretName": "c"}}}).tls
    assert default is not None
    assert named is not None
    assert (default.operator_secret, named.operator_secret) == ("a", "c")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("1Gi", 2**30),
        ("1.5G", 1_500_000_000),
        ("500m", 0.5),
        ("1e3", 1000),
        ("0", 0),
        (7, 7),
        ("2E", 2 * 10**18),
    ],
)
def test_quantities_are_numbers(text: str | int, expected: float) -> None:
    assert float(parse_quantity(text)) == expected


@pytest.mark.parametrize("text", ["", "Gi", "1GiB", "one", "1 Gi", "--1", "91e5451788171958", "1e999999"])
def test_an_invalid_quantity_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a quantity"):
        parse_quantity(text)


def test_the_same_quantity_may_be_written_differently() -> None:
    assert same_quantity("1Gi", "1024Mi")
    assert same_quantity("1", 1)
    assert not same_quantity("1Gi", "1G")
    assert not same_quantity("a", "a")


@pytest.mark.parametrize(("seconds", "text"), [(3600, "1h"), (5400, "1h30m"), (90, "1m30s"), (0, "0s")])
def test_a_duration_has_one_short_text(seconds: int, text: str) -> None:
    assert duration_text(seconds) == text


@pytest.mark.parametrize(
    ("name", "ordinal"),
    [
        ("demo-0", 0),
        ("demo-12", 12),
        ("data-demo-3", 3),
        ("demo-00", None),
        ("demo-x", None),
        ("demo", None),
        ("demo-1-2", None),
        ("data-demo2-1", None),
    ],
)
def test_an_ordinal_is_read_only_from_our_own_names(name: str, ordinal: int | None) -> None:
    assert names.ordinal_of("demo", name) == ordinal


@pytest.mark.parametrize(
    "target",
    [
        pytest.param({"pvc": {"claimName": "c", "path": "/a/b/"}}, id="pvc"),
        pytest.param({"s3": {"bucket": "b", "prefix": "p/", "region": "r"}}, id="s3"),
    ],
)
def test_a_file_is_found_again_by_its_uri(target: dict[str, Any]) -> None:
    spec = parse_snapshot_spec({"clusterRef": {"name": "demo"}, "target": target})
    file = spec.file("apps", "daily", "0123456789abcdef")
    uri = uri_of(storage_of(file, is_read_only=False).location, spec.pvc_claim)
    assert "/apps/demo/daily-01234567" in uri
    assert file_of_uri(uri, target) == file


def test_two_snapshots_with_the_same_name_have_different_files() -> None:
    spec = parse_snapshot_spec({"clusterRef": {"name": "demo"}, "target": {"pvc": {"claimName": "c"}}})
    assert spec.file("apps", "daily", "aaaaaaaa-1") != spec.file("apps", "daily", "bbbbbbbb-1")


def test_a_uri_that_does_not_fit_its_target_is_refused() -> None:
    with pytest.raises(SpecError):
        file_of_uri("s3://b/k", {"pvc": {"claimName": "c"}})
    with pytest.raises(SpecError):
        file_of_uri("http://x/y", {"s3": {"bucket": "b"}})
