"""Pushes the images and charts in dist to a registry. ``docker login`` or ``oras login`` gives access."""

import uuid
from collections.abc import Iterator

from release.charts import chart_names
from release.records import verify_checksums
from release.settings import IMAGES, Release
from release.sources import check_stamp
from release.tools import ReleaseError, emptied, program, run


def publish(release: Release, *, overwrite: bool = False) -> Iterator[str]:
    """Check everything, then push. Yields each REPOSITORY@DIGEST, which is what cosign signs."""
    if not release.registry:
        raise ReleaseError("name the registry: make publish REGISTRY=HOST/PATH")
    verify_checksums(release)
    check_stamp(release.dist)
    needed = [release.image_archive(name, each) for name in IMAGES.values() for each in release.architectures]
    install = release.dist / "install.yaml"
    needed += [*map(release.chart_archive, chart_names()), install]
    if missing := [file.name for file in needed if not file.exists()]:
        raise ReleaseError(f"{release.dist} lacks {', '.join(missing)}")
    if f" {release.repository(IMAGES['operator'])}:" not in install.read_text():
        raise ReleaseError(
            f"the charts name another registry; run `make release PARTS=charts REGISTRY={release.registry}`"
        )
    if not overwrite and is_published(release):
        raise ReleaseError(f"{release.registry} has {release.version} already; OVERWRITE=1 replaces it")
    # Images first, so that no published chart names an image that isn't there.
    for name in IMAGES.values():
        yield push_image(release, name)
    for name in chart_names():
        yield push_chart(release, name)


def is_published(release: Release) -> bool:
    """Whether the registry shows the chart that is pushed last. So an interrupted push can be repeated."""
    oras, last = program("oras"), release.repository(f"charts/{chart_names()[-1]}:{release.version}")
    try:
        run(oras, "resolve", f"--plain-http={_is_on_loopback(release)}", last)
    except ReleaseError as error:
        if f"{last}: not found" in str(error):
            return False
        # "Denied" proves nothing: buildah may have a login that oras lacks, and replace the images.
        raise ReleaseError(
            f"can't tell whether {release.version} is published. Check the registry and `oras login`. "
            f"If it denies access to repositories that don't exist yet, use OVERWRITE=1.\n{error}"
        ) from None
    return True


def push_image(release: Release, name: str) -> str:
    """Push one tag for all architectures."""
    index, repository = f"localhost/index-{uuid.uuid4().hex}", release.repository(name)
    digest = emptied(release.work / "push") / "digest"
    run("buildah", "manifest", "create", index)
    try:
        for architecture in release.architectures:
            run(
                "buildah",
                "manifest",
                "add",
                index,
                f"oci-archive:{release.image_archive(name, architecture)}",
            )
        options = ("--all", f"--tls-verify={not _is_on_loopback(release)}", f"--digestfile={digest}")
        run("buildah", "manifest", "push", *options, index, f"docker://{repository}:{release.version}")
    finally:
        run("buildah", "manifest", "rm", index)
    return f"{repository}@{digest.read_text().strip()}"


def push_chart(release: Release, name: str) -> str:
    source, repository = (
        f"{release.chart_archive(name)}:{release.version}",
        release.repository(f"charts/{name}"),
    )
    plain = f"--to-plain-http={_is_on_loopback(release)}"
    run(program("oras"), "cp", "--from-oci-layout", source, plain, f"{repository}:{release.version}")
    return f"{repository}@{run(program('oras'), 'resolve', '--oci-layout', source).strip()}"


def _is_on_loopback(release: Release) -> bool:
    """As with Docker, only such a registry may go without TLS."""
    return release.registry.split("/")[0].split(":")[0] in ("localhost", "127.0.0.1")
