"""Configuration files with the keys of etcd."""

from pathlib import Path

import pytest
from kvnode.cli.assemble import assemble
from kvnode.cli.flags import CommandLine, FlagError, read_command_line
from kvnode.config.settings import PeriodicCompaction, TlsConfig

SAMPLE = """
# Like etcd's sample file. Keys without values mean the defaults.
name: 'infra0'
data-dir:
wal-dir:
snapshot-count: 5000
heartbeat-interval: 200
election-timeout: 2000
quota-backend-bytes: 0
listen-peer-urls: http://127.0.0.1:2380
listen-client-urls: http://127.0.0.1:2379,https://127.0.0.1:4001
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://127.0.0.1:2380
advertise-client-urls: http://127.0.0.1:2379
discovery:
discovery-fallback: 'exit'
discovery-srv:
initial-cluster: infra0=http://127.0.0.1:2380
initial-cluster-token: 'etcd-cluster-1'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
client-transport-security:
  cert-file: /c
  key-file: /k
  client-cert-auth: true
  trusted-ca-file: /ca
  auto-tls: false
peer-transport-security:
  cert-file: /pc
  key-file: /pk
  client-cert-auth: false
  trusted-ca-file:
  allowed-cn: [one, two]
  skip-client-san-verification: true
log-level: debug
logger: zap
log-outputs: [stderr, /var/log/kvnode.log]
auto-compaction-mode: periodic
auto-compaction-retention: "1"
grpc-keepalive-interval: 3600000000000
watch-progress-notify-interval: 5s
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
socket-options:
  reuse-port: true
feature-gates: InitialCorruptCheck=true
experimental-snapshot-catch-up-entries: 77
"""


def read(tmp_path: Path, text: str, *arguments: str, **environment: str) -> CommandLine:
    path = tmp_path / "etcd.conf.yml"
    path.write_text(text)
    return read_command_line((*arguments, f"--config-file={path}"), environment)


def test_a_configuration_file_of_etcd_works(tmp_path: Path) -> None:
    line = read(tmp_path, SAMPLE)
    config = assemble(line)
    assert (config.name, config.data_dir) == ("infra0", Path("infra0.kvnode"))
    assert (config.heartbeat_interval_ms, config.election_timeout_ms) == (200, 2000)
    assert (config.snapshot_count, config.snapshot_catchup_entries) == (5000, 77)
    assert [url.port for url in config.listen_client_urls] == [2379, 4001]
    assert config.initial_cluster == {"infra0": ("http://127.0.0.1:2380",)}
    assert not config.strict_reconfig_check
    assert config.auto_compaction == PeriodicCompaction(window_s=3600.0)
    assert (config.grpc_keepalive_interval_s, config.watch_progress_notify_interval_s) == (3600.0, 5.0)
    assert config.log_outputs == ("stderr", "/var/log/kvnode.log")
    assert config.socket_reuse_port
    assert config.feature_gates["InitialCorruptCheck"]
    suites = ("ECDHE-RSA-AES128-GCM-SHA256", "ECDHE-RSA-AES256-GCM-SHA384")
    assert config.client_tls == TlsConfig(
        cert_file=Path("/c"),
        key_file=Path("/k"),
        trusted_ca_file=Path("/ca"),
        client_cert_auth=True,
        max_version=config.client_tls.max_version if config.client_tls else None,
        cipher_suites=suites,
    )
    assert config.peer_tls is not None
    assert config.peer_tls.allowed_common_names == ("one", "two")
    assert not config.peer_tls.checks_caller_address
    assert line.unknown_keys == []
    assert list(line.ignored) == [f"enable-pprof in {line.config_file}"]


def test_with_a_configuration_file_flags_and_variables_are_ignored(tmp_path: Path) -> None:
    line = read(tmp_path, "name: file\n", "--name=flag", ETCD_MAX_LEARNERS="5", ETCD_X="y")
    config = assemble(line)
    assert (config.name, config.max_learners) == ("file", 1)
    assert line.overridden == ["--name", "ETCD_MAX_LEARNERS"]
    assert line.unknown_variables == ["ETCD_X"]


def test_a_variable_can_name_the_configuration_file(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("name: file\n")
    line = read_command_line((), {"ETCD_CONFIG_FILE": str(path), "ETCD_NAME": "variable"})
    assert (assemble(line).name, line.overridden) == ("file", ["ETCD_NAME"])


def test_an_empty_configuration_file_means_the_defaults(tmp_path: Path) -> None:
    assert assemble(read(tmp_path, "# nothing\n")).name == "default"


def test_a_configuration_file_needs_no_advertised_address(tmp_path: Path) -> None:
    config = assemble(read(tmp_path, "listen-client-urls: http://127.0.0.1:4001\n"))
    assert config.advertise_client_urls == ("http://localhost:2379",)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        pytest.param(
            "name: [", "the configuration file {path} is not YAML: while parsing a flow node", id="no-yaml"
        ),
        pytest.param("- a\n", "the configuration file {path} must contain keys and values", id="list"),
        pytest.param(
            "name: {a: b}\n", "name in the configuration file {path} can't be a section", id="section"
        ),
        pytest.param(
            "client-transport-security: x\n",
            "client-transport-security in the configuration file {path} must be a section",
            id="no-section",
        ),
        pytest.param(
            "pre-vote: maybe\n",
            "invalid value 'maybe' for pre-vote in {path}: must be true or false",
            id="no-switch",
        ),
        pytest.param(
            "heartbeat-interval: 0\n",
            "invalid value 0 for heartbeat-interval in {path}: must be at least 1",
            id="bound",
        ),
        pytest.param(
            "discovery-srv: example.com\n",
            "discovery-srv in {path}=example.com is not supported: members are found by --initial-cluster",
            id="discovery",
        ),
    ],
)
def test_an_error_in_a_configuration_file_names_the_file(tmp_path: Path, text: str, sentence: str) -> None:
    with pytest.raises(FlagError) as raised:
        assemble(read(tmp_path, text))
    assert str(raised.value).startswith(sentence.format(path=tmp_path / "etcd.conf.yml"))


def test_the_error_names_a_missing_configuration_file() -> None:
    with pytest.raises(FlagError, match="cannot read the configuration file /nowhere: No such file"):
        read_command_line(("--config-file=/nowhere",), {})


@pytest.mark.parametrize(
    "name", ["010", "0x1F", "1.10", "1e3", "1_000", "12:30", "no", "True", "2024-13-45", "="]
)
def test_a_text_stays_as_it_is_written(tmp_path: Path, name: str) -> None:
    config = assemble(read(tmp_path, f"name: {name}\ninitial-cluster-token: {name}\n"))
    assert (config.name, config.initial_cluster_token) == (name, name)


@pytest.mark.parametrize(
    ("line", "field", "value"),
    [
        ("quota-backend-bytes: 4.294967296e+09", "quota_backend_bytes", 2**32),
        ("snapshot-count: 1e4", "snapshot_count", 10_000),
        ("snapshot-count: 1_000", "snapshot_count", 1000),
        ("snapshot-count: 010", "snapshot_count", 8),
        ("snapshot-count: 08", "snapshot_count", 8),
        ("experimental-watch-progress-notify-interval: 5000000000", "watch_progress_notify_interval_s", 5),
        ("corrupt-check-time: 6e+10", "corrupt_check_time_s", 60),
        ("pre-vote: N", "pre_vote", False),
        ("pre-vote: Off", "pre_vote", False),
        ("Max-Learners: 3", "max_learners", 3),
        ("max-learners: 2\nMax-Learners: 3", "max_learners", 2),
        ("x-all: &all {max-learners: 3}\n<<: *all", "max_learners", 3),
        ("discovery-config: {secure: {cert: ''}}\nmax-learners: 3", "max_learners", 3),
    ],
)
def test_the_flag_decides_how_a_value_is_read(tmp_path: Path, line: str, field: str, value: object) -> None:
    assert getattr(assemble(read(tmp_path, line)), field) == value


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"name:\tm1\t# a comment\n", id="tabs"),
        pytest.param(b'{\n\t"name": "m1"\n}', id="json-with-tabs"),
        pytest.param("name: m1\r\n".encode("utf-8-sig"), id="notepad"),
        pytest.param("name: m1\r\n".encode("utf-16"), id="powershell"),
        pytest.param(b"---\nname: m1\n---\n", id="empty-second-document"),
    ],
)
def test_a_file_is_read_however_it_was_saved(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "file").write_bytes(data)
    line = read_command_line((f"--config-file={tmp_path / 'file'}",), {})
    assert (assemble(line).name, line.unknown_keys) == ("m1", [])


def test_unknown_sections_and_further_documents_are_only_reported(tmp_path: Path) -> None:
    line = read(tmp_path, "labels: {a: [[1]]}\nname: m1\n---\nname: m2\n")
    assert assemble(line).name == "m1"
    assert line.unknown_keys == ["(all documents after the first)", "labels"]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("ETCD_NAME=m1\nETCD_DATA_DIR=/data\n", "has environment variables, not YAML"),
        ("snapshot-count: 1.5", "must be a whole number"),
        ("snapshot-count: 1e999", "must be a whole number"),
        ("corrupt-check-time: 1e99", "must be shorter than 292 years"),
        ("name: a\n\tb: [", "line 2"),
        pytest.param("name: " + "[" * 100_000, "is not YAML", id="deep"),
    ],
)
def test_a_bad_file_gets_an_error_that_names_the_cause(tmp_path: Path, text: str, words: str) -> None:
    with pytest.raises(FlagError, match=words):
        assemble(read(tmp_path, text))


def test_common_names_of_clients_can_be_limited(tmp_path: Path) -> None:
    text = "client-transport-security: {cert-file: /c, key-file: /k, allowed-cn: [a, b]}"
    tls = assemble(read(tmp_path, text)).client_tls
    assert tls is not None
    assert tls.allowed_common_names == ("a", "b")


@pytest.mark.parametrize(("side", "section"), [("", "client"), ("peer-", "peer")])
def test_a_file_does_not_silently_replace_a_request_for_certificates(tmp_path: Path, side, section) -> None:
    (file := tmp_path / "member.yaml").write_text("name: a")
    for flag in f"--{side}client-cert-auth", f"--{side}trusted-ca-file=/ca":
        with pytest.raises(FlagError, match=f"{flag.partition('=')[0]} would be ignored"):
            read_command_line([f"--config-file={file}", flag], {})
    assert read_command_line([f"--config-file={file}", f"--{side}client-cert-auth=false"], {}).overridden
    file.write_text(f"{section}-transport-security: {{trusted-ca-file: /ca}}")
    assert read_command_line([f"--config-file={file}", f"--{side}client-cert-auth"], {}).overridden
