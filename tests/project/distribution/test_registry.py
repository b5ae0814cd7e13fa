"""`make release` and `make publish`, with a registry on loopback."""

import itertools
import json
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml
from kvnode import __version__
from kvtest.ports import free_port
from kvtest.waiting import wait_until
from release.__main__ import main
from release.charts import chart_names
from release.records import write_checksums
from release.registry import is_published, push_chart
from release.settings import IMAGES, Release
from release.tools import ReleaseError, run


@pytest.fixture
def registry(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[str]:
    if shutil.which("docker-registry") is None:
        pytest.skip("docker-registry is missing: apt-get install docker-registry")
    port = free_port()
    storage = {"filesystem": {"rootdirectory": str(tmp_path / "registry")}}
    config = {"version": "0.1", "storage": storage, "http": {"addr": f"127.0.0.1:{port}"}}
    if getattr(request, "param", "") == "with a login":
        (tmp_path / "passwords").touch()
        config["auth"] = {"htpasswd": {"realm": "test", "path": str(tmp_path / "passwords")}}
    (tmp_path / "registry.yaml").write_text(yaml.safe_dump(config))

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(["docker-registry", "serve", tmp_path / "registry.yaml"]) as server:
        try:
            wait_until(listens, what="the registry listens")
            yield f"127.0.0.1:{port}/team"
        finally:
            server.kill()


@pytest.mark.nightly
@pytest.mark.outside
def test_helm_pulls_every_chart_as_it_was_built(
    registry: str, need: Callable[[str], str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    helm, dist = need("helm"), tmp_path / "dist"
    need("oras")
    monkeypatch.setenv("REGISTRY", registry)
    monkeypatch.setenv("PARTS", "charts")
    main(["build"], dist)
    assert "install.yaml: OK" in run("sha256sum", "--check", "SHA256SUMS", cwd=dist)
    release = Release(dist=dist, work=tmp_path, registry=registry)
    for name in chart_names():
        assert not is_published(release)
        push_chart(release, name)
        run(helm, "pull", "--plain-http", f"oci://{registry}/charts/{name}", "--destination", tmp_path)
        package = f"{name}-{__version__}.tgz"
        assert (tmp_path / package).read_bytes() == (dist / package).read_bytes()

    with pytest.raises(SystemExit, match=r"lacks kvcluster-node-.*-linux-amd64\.oci\.tar"):
        main(["publish"], dist)
    for name, architecture in itertools.product(IMAGES.values(), release.architectures):
        release.image_archive(name, architecture).touch()
    write_checksums(release)
    with pytest.raises(SystemExit, match=f"has {__version__} already"):
        main(["publish"], dist)
    (dist / "install.yaml").write_text("changed")
    with pytest.raises(SystemExit, match=r"SHA256SUMS doesn't match install\.yaml"):
        main(["publish"], dist)


@pytest.mark.outside
def test_a_registry_that_is_down_is_not_taken_for_empty(need: Callable[[str], str], tmp_path: Path) -> None:
    need("oras")
    release = Release(dist=tmp_path, work=tmp_path, registry=f"127.0.0.1:{free_port()}")
    with pytest.raises(ReleaseError, match="can't tell whether"):
        is_published(release)


@pytest.mark.nightly
@pytest.mark.parametrize("registry", ["with a login"], indirect=True)
@pytest.mark.outside
def test_a_registry_that_wants_a_login_is_not_taken_for_empty(registry, need, tmp_path):
    need("oras")
    with pytest.raises(ReleaseError, match=r"(?s)can't tell whether.*credential not found"):
        is_published(Release(dist=tmp_path, work=tmp_path, registry=registry))


@pytest.mark.parametrize(
    ("command", "setting", "error"),
    [
        ("build", "PARTS=charts,chart", "PARTS may name packages, .*, not chart"),
        ("build", "TAG=v0.0.1", "the tag is v0.0.1, but kvnode.__version__ is"),
        ("build", "REGISTRY=http://localhost:5000", r"REGISTRY must be HOST\[:PORT\]"),
        ("build", "REGISTRY=team/images", "REGISTRY must be HOST"),
        ("build", "REGISTRY=localhost/Team", "in lower case"),
        ("build", "DOWNLOAD_URL=localhost/files", "DOWNLOAD_URL must start with https://"),
        ("build", "ARCHITECTURES=x86_64", "may name amd64 and arm64, not x86_64"),
        ("publish", "REGISTRY=", "name the registry"),
        ("publish", "REGISTRY=localhost:1", "SHA256SUMS is missing"),
    ],
)
def test_a_mistake_is_named_and_deletes_nothing(
    command: str, setting: str, error: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "earlier.whl").touch()
    monkeypatch.setenv(*setting.split("="))
    with pytest.raises(SystemExit, match=error):
        main([command], tmp_path)
    assert (tmp_path / "earlier.whl").exists()


@pytest.mark.outside
def test_a_failed_part_does_not_stop_the_others(
    need: Callable[[str], str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    need("helm"), need("oras")
    monkeypatch.setenv("PARTS", "images charts krew")
    monkeypatch.setenv("BUILD_FLAGS", "--no-such-flag")
    with pytest.raises(SystemExit, match="these parts failed: images krew"):
        main(["build"], tmp_path)
    assert "has no archive of kubectl-kv" in capsys.readouterr().err
    listed = run("sha256sum", "--check", "SHA256SUMS", cwd=tmp_path)
    for name in chart_names():
        assert f"{name}-{__version__}-chart.oci.tar: OK" in listed


@pytest.mark.nightly
@pytest.mark.timeout(3600)
@pytest.mark.outside
def test_published_images_can_be_pulled_and_run(
    built_dist: Path,
    registry: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    dist = shutil.copytree(built_dist, tmp_path / "dist")
    architectures = [each for each in ("amd64", "arm64") if list(dist.glob(f"*-{each}.oci.tar"))]
    monkeypatch.setenv("REGISTRY", registry)
    monkeypatch.setenv("ARCHITECTURES", " ".join(architectures))
    with pytest.raises(SystemExit, match="the charts name another registry"):
        main(["publish"], dist)
    monkeypatch.setenv("PARTS", "charts")
    main(["build"], dist)
    capsys.readouterr()
    main(["publish"], dist)
    pushed = dict(line.split("@") for line in capsys.readouterr().out.split())
    assert len(pushed) == len(IMAGES) + len(chart_names())

    for name, program in zip(IMAGES.values(), ("kvnode", "kvoperator", "etcd"), strict=True):
        for architecture in architectures:
            image = f"{registry}/{name}@{pushed[f'{registry}/{name}']}"
            options = ("--pull-always", "--tls-verify=false", f"--platform=linux/{architecture}")
            container = run("buildah", "from", *options, image).strip()
            inside = ("buildah", "run", "--isolation=chroot", container, "--")
            try:
                assert run(*inside, "dpkg", "--print-architecture").strip() == architecture
                assert "usage" in run(*inside, program, "--help").lower()
                run(*inside, "touch", "/var/lib/kvnode/data")  # compose.yaml needs this
            finally:
                run("buildah", "rm", container)
                run("buildah", "rmi", image)
            sbom = json.loads((dist / f"{name}-{__version__}-linux-{architecture}.spdx.json").read_text())
            assert {"kvcluster", "grpcio"} <= {package["name"] for package in sbom["packages"]}
