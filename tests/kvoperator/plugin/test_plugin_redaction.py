"""What a support bundle leaves out. Everything private in these tests has the word "hidden"."""

import json

import pytest
from kvoperator.model.common_metadata import CommonMetadata
from kvoperator.model.names import ANNOTATION_COMMON_METADATA
from kvoperator.plugin.kubectl import Json
from kvoperator.plugin.redaction import Redactor

USER = {"spec": {"permissions": [{"prefix": "/hidden/", "access": "Read"}, {"key": "hidden-key"}]}}
CLUSTER = {"spec": {"env": [{"name": "TOKEN", "value": "hidden-token"}, {"name": "ON", "value": "true"}]}}
REDACTOR = Redactor([CLUSTER, USER])


def log_line(**fields: object) -> str:
    return json.dumps({"level": "warn", "logger": "kvnode", "msg": "kept", **fields})


@pytest.mark.parametrize(
    "live",
    [
        USER,
        CLUSTER,
        {"metadata": {"annotations": {"kubectl.kubernetes.io/last-applied-configuration": "hidden"}}},
        {"metadata": {"managedFields": [{"fieldsV1": {"k:hidden": {}}}]}},
        {"spec": {"containers": [{"name": "sidecar", "command": ["hidden"], "args": ["--password=hidden"]}]}},
        {"livenessProbe": {"httpGet": {"httpHeaders": [{"name": "Authorization", "value": "hidden"}]}}},
        {"lifecycle": {"preStop": {"exec": {"command": ["hidden"]}}}},
        {"volumes": [{"csi": {"volumeAttributes": {"key": "hidden"}}}]},
        {"containerStatuses": [{"name": "sidecar", "lastState": {"terminated": {"message": "hidden"}}}]},
        {"lastState": {"terminated": {"message": "Traceback:\nValueError: hidden\n"}}},
        {"endpoint": "https://user:hidden@store.example/path?signature=hidden"},
        {"endpoint": "https://user:hid@hidden@store.example"},
        {"message": "may not read /hidden/, and the variable is hidden-token"},
        {"message": "KeyError: b'hidden', then 'hidden' and b\"it's hidden\""},
        {"message": "-----BEGIN EC PRIVATE KEY-----\nhidden\n-----END EC PRIVATE KEY-----"},
        {"message": "-----BEGIN PRIVATE KEY-----\nhidden, and cut off"},
    ],
)
def test_private_parts_of_objects_are_removed(live: Json) -> None:
    assert "hidden" not in json.dumps(REDACTOR.data(live))


def test_what_helps_to_find_a_fault_stays() -> None:
    live = {
        "metadata": {"annotations": {"kvcluster.dev/recover-from": "demo-1"}, "labels": {"team": "a"}},
        "containers": [
            {"name": "kvnode", "args": ["--name=demo-0"], "env": [{"name": "A", "valueFrom": {}}]}
        ],
        "message": "demo-1 doesn't answer, and it's true that demo-2 can't",
        "replicas": 3,
    }
    assert REDACTOR.data(live) == live


@pytest.mark.parametrize(
    "line",
    [
        log_line(key="hidden", range_end="hidden", request={"value": "hidden"}),
        log_line(error="no such key: b'hidden'"),
        log_line(error="ValueError: hidden", stacktrace='File "a.py", line 1, in f\n  x = "hidden"\nhidden'),
        log_line(settings={"auth-token": "hidden", "quota": 5}),
        json.dumps({"user": "root", "key": "hidden"}),
        "ValueError: hidden",
        "[" * 100_000 + "hidden",
    ],
    ids=range(7),
)
def test_private_parts_of_logs_are_removed(line: str) -> None:
    assert "hidden" not in REDACTOR.log(line)


def test_a_log_keeps_messages_numbers_and_frames_and_counts_the_rest() -> None:
    known, frame = log_line(took=1.5, peer="demo-1"), '  File "a.py", line 1, in f'
    assert REDACTOR.log(f"{known}\n{frame}\n    code()\nnoise").splitlines() == [
        known,
        frame,
        "Lines in other formats, which were removed: 2",
    ]


def test_the_operators_log_has_nothing_about_other_clusters() -> None:
    lines = [
        log_line(),
        log_line(cluster="apps/demo"),
        log_line(cluster="bank/demo"),
        log_line(user="bank/a"),
    ]
    assert REDACTOR.log("\n".join(lines), about="apps/demo").splitlines() == lines[:2]


def test_the_record_of_common_annotations_is_removed() -> None:
    common = CommonMetadata(annotations={"example.com/token": "hidden"})
    metadata = common.patch_for({}, {})
    assert "hidden" in metadata["annotations"][ANNOTATION_COMMON_METADATA]
    assert "hidden" not in json.dumps(REDACTOR.data({"metadata": metadata}))
