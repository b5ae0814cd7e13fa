"""A store uses the identity, the place and the key that the person means, or says why it can't."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from kvtest.buckets import BUCKET, CREDENTIALS, MockBucket, mock_bucket, use_dummy_credentials
from kvtools.stores import Key, StoreError, StoreOptions, open_store
from kvtools.stores.clouds import connect
from kvtools.stores.errors import WrongKeyError
from moto.server import ThreadedMotoServer

KEYS = "aws_access_key_id = {}\naws_secret_access_key = secret\n"


@pytest.fixture
def mock(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[MockBucket]:
    """An empty home and no credentials.  Each service that could give some is the mock."""
    use_dummy_credentials(monkeypatch)
    for name in (*CREDENTIALS, "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.delenv(name)
    (tmp_path / ".aws").mkdir()
    monkeypatch.chdir(tmp_path)
    for name in ("HOME", "BOTO_CONFIG", "CLOUDSDK_CONFIG"):
        monkeypatch.setenv(name, str(tmp_path))
    with mock_bucket() as server:
        for name in (
            "METADATA_ENDPOINT",
            "EC2_METADATA_SERVICE_ENDPOINT",
            "ENDPOINT_URL_STS",
            "ENDPOINT_URL_SSO",
        ):
            monkeypatch.setenv(f"AWS_{name}", server.url)
        for name in ("AZURE_MSI_ENDPOINT", "AZURE_AUTHORITY_HOST"):
            monkeypatch.setenv(name, server.url)
        yield server


def signer(mock: MockBucket, scheme: str = "s3", size: int = 1) -> str:
    open_store(f"{scheme}://{BUCKET}", StoreOptions(endpoint=mock.url, retries=0)).put("file", bytes(size))
    return mock.authorization


def test_variables_come_before_a_profile_and_the_default(mock: MockBucket, monkeypatch) -> None:
    Path(".aws/credentials").write_text(f"[default]\n{KEYS}[work]\n{KEYS}".format("usual", "worker"))
    assert "Credential=usual/" in signer(mock, size=20_000_000)
    monkeypatch.setenv("AWS_PROFILE", "work")
    assert "Credential=worker/" in signer(mock)
    for name, value in {**CREDENTIALS, "AWS_PROFILE": "unknown"}.items():
        monkeypatch.setenv(name, value)
    assert "Credential=id/" in signer(mock)


@pytest.mark.parametrize(
    "setting", ["endpoint_url = {}", "services = own\n[services own]\ns3 =\n  endpoint_url = {}"]
)
def test_a_profile_names_the_region_and_the_endpoint(mock: MockBucket, setting: str) -> None:
    Path(".aws/config").write_text(f"[default]\nregion = eu-north-1\n{KEYS}{setting}".format("id", mock.url))
    config = connect("s3", BUCKET, StoreOptions(), root="", has_checksums=False).config
    assert (config["endpoint"], config["region"]) == (f"{mock.url}/{BUCKET}", "eu-north-1")


def test_credentials_are_renewed_before_they_expire(mock: MockBucket) -> None:
    Path(".aws/config").write_text("[default]\ncredential_process = cat issued")
    store = open_store(f"s3://{BUCKET}", StoreOptions(endpoint=mock.url))
    soon = (datetime.now(UTC) + timedelta(minutes=9)).isoformat()
    for name in ("first", "second"):
        issued = {"Version": 1, "AccessKeyId": name, "SecretAccessKey": "s", "Expiration": soon}
        Path("issued").write_text(json.dumps(issued))
        store.put("file", b"")
        assert f"Credential={name}/" in mock.authorization


def test_a_pod_gets_its_role_from_sts(mock: MockBucket, monkeypatch) -> None:
    sts = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    sts.start()
    try:
        Path("token").write_text("a dummy token")
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", f"http://127.0.0.1:{sts.get_host_and_port()[1]}")
        monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", "token")
        monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/backups")
        assert "Credential=ASIA" in signer(mock)
    finally:
        sts.stop()


def test_a_public_bucket_needs_no_credentials(mock: MockBucket, monkeypatch) -> None:
    monkeypatch.setenv("AWS_SKIP_SIGNATURE", "true")
    assert (signer(mock), list(mock.files)) == ("", ["file"])


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ("", "there are no credentials"),
        ("credential_process = false", "AWS's credentials can't be read"),
        ("sso_start_url = x\nsso_region = us-east-1\nsso_role_name = r\nsso_account_id = 1", ".*SSO Token"),
    ],
)
def test_a_failed_login_is_reported(mock: MockBucket, settings: str, reason: str) -> None:
    Path(".aws/config").write_text(f"[default]\n{settings}")
    with pytest.raises(StoreError, match=f"file can't be written: {reason}"):
        signer(mock)


@pytest.mark.parametrize(
    "variables",
    [
        {"ACCOUNT": "shop", "KEY": "c2VjcmV0cw=="},
        {"CONNECTION_STRING": "AccountName=shop;AccountKey=c2VjcmV0cw==;EndpointSuffix=example.test;"},
    ],
)
def test_the_variables_of_az_are_read(mock: MockBucket, monkeypatch, variables: dict[str, str]) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(f"AZURE_STORAGE_{name}", value)
    assert signer(mock, "az").startswith("SharedKey shop:")


def test_a_connection_string_names_the_endpoint(mock: MockBucket, monkeypatch) -> None:
    text = f"AccountName=shop;BlobEndpoint={mock.url}/;SharedAccessSignature=sv=1&sig=a"
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", text)
    config = connect("az", BUCKET, StoreOptions(), root="", has_checksums=False).config
    assert (config["endpoint"], config["sas_key"]) == (mock.url, "sv=1&sig=a")


def test_the_login_of_gcloud_is_found(mock: MockBucket, tmp_path: Path) -> None:
    login = {"type": "authorized_user", "client_id": "", "client_secret": "", "refresh_token": ""}
    (path := tmp_path / "application_default_credentials.json").write_text(json.dumps(login))
    client = connect("gs", BUCKET, StoreOptions(endpoint=mock.url), root="", has_checksums=False)
    assert client.config["application_credentials"] == str(path)


@pytest.mark.parametrize(
    ("scheme", "name", "value", "reason"),
    [
        ("s3", "AWS_PROFILE", "typo", r"\(typo\) could not be found"),
        ("s3", "AWS_SHARED_CREDENTIALS_FILE", "typo", "typo is missing"),
        ("s3", "AWS_CONFIG_FILE", "federated", "Unable to parse"),
        ("s3", "AWS_SECRET_ACCESS_KEY", "secret", "only one is set"),
        ("az", "AZURE_STORAGE_CONNECTION_STRING", "AccountName=shop", "needs AccountName, and AccountKey"),
        ("az", "AZURE_CLIENT_SECRET", "secret", "needs AZURE_CLIENT_ID"),
        ("az", "AZURE_CLIENT_CERTIFICATE_PATH", "client.pem", "not supported"),
        ("gs", "GOOGLE_APPLICATION_CREDENTIALS", "federated", "external_account, which is not supported"),
        ("gs", "GOOGLE_APPLICATION_CREDENTIALS", "typo", "No such file"),
    ],
)
def test_unreadable_credentials_are_refused(
    mock: MockBucket, monkeypatch, scheme, name, value, reason
) -> None:
    Path("federated").write_text('{"type": "external_account"}')
    monkeypatch.setenv(name, value)
    with pytest.raises(StoreError, match=reason):
        open_store(f"{scheme}://{BUCKET}", StoreOptions(endpoint=mock.url))


def test_an_ambiguous_place_gets_a_message() -> None:
    for url in ("s3//backups", "~/backups"):
        with pytest.raises(StoreError, match=url):
            open_store(url)


def test_a_key_from_a_windows_editor_is_read(tmp_path: Path) -> None:
    key = Key.generate()
    (tmp_path / "key").write_text("\ufeff" + key.text, "utf-8", newline="\r\n")
    assert str(Key.load(tmp_path / "key").identities[0]) == str(key.identities[0])
    (tmp_path / "key").write_text(key.text, "utf-16")
    with pytest.raises(WrongKeyError, match="not text in UTF-8"):
        Key.load(tmp_path / "key")


def test_a_key_in_place_of_its_file_is_not_printed() -> None:
    with pytest.raises(StoreError, match=r"^give the name of the key's file, not the key itself$"):
        Key.load(Key.generate().text)
