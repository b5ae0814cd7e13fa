"""Container images: built with buildah, stored as archives, and loaded into every node's containerd."""

import hashlib
import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kubelab import layout
from kubelab.debian import make_system
from kubelab.shell import LabError, locked, run, say, succeeds

BUSYBOX = Path("/bin/busybox")
PAUSE_MARK = b"2147483647"
"""The longest possible sleep. It also identifies the pause process among a pod's processes."""

_WITHOUT_ENGINE = ("--isolation", "chroot", "--pull-never", "--network", "host")
"""Build without pulling from a registry and without a container engine."""

OWN_IMAGES = {
    layout.PAUSE_IMAGE: f'ENTRYPOINT ["/bin/busybox", "sleep", "{PAUSE_MARK.decode()}"]',
    layout.BUSYBOX_IMAGE: 'RUN ["/bin/busybox", "--install", "-s", "/bin"]',
}


# A lock of its own, so that a starting lab doesn't wait for the whole of another build.
@locked("own-images")
def make_own_images() -> None:
    """Build the images that the lab itself needs: pause, and the provisioner's helper."""
    context = layout.ROOT / "ctx"
    context.mkdir(exist_ok=True)
    layout.IMAGES.mkdir(exist_ok=True)
    shutil.copy(BUSYBOX, context / "busybox")
    for tag, last_line in OWN_IMAGES.items():
        if not _own_archive(tag).exists():
            (context / "Dockerfile").write_text(f"FROM scratch\nCOPY busybox /bin/busybox\n{last_line}\n")
            _build(context, tag)
            _archive(tag, _own_archive(tag))


@locked("base-images")
def _make_base_images(images: list[layout.BaseImage]) -> None:
    for image in images:
        if not succeeds("buildah", "inspect", "--type", "image", image.tag):
            make_system(image.files, image.suite, image.packages)
            say(f"committing {image.tag}")
            container = run("buildah", "from", "scratch")
            run("buildah", "add", "-q", container, image.files, "/")
            path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
            run("buildah", "config", "--env", f"PATH={path}", "--cmd", "python3", container)
            run("buildah", "commit", "-q", "--rm", container, image.tag)


def build_image(
    context: Path,
    tag: str,
    *,
    file: Path | None = None,
    target: str | None = None,
    arguments: list[str],
    volumes: list[str],
) -> Path:
    """Build an image and return its archive. If another build is under way, wait for it and use its layers.

    The build arguments ``BASE_IMAGE`` and ``BUILD_IMAGE`` name the base images. Layers are cached, so the
    dependencies aren't installed again when only the project's sources change.
    """
    file = file or context / "Dockerfile"
    options = ["--layers", "-f", str(file)]
    options += [option for argument in arguments for option in ("--build-arg", argument)]
    options += [f"--volume={volume}" for volume in volumes]
    if target is not None:
        options += ["--target", target]
    archive = _archive_of(tag)
    with locked("images"):
        bases = layout.base_images(file)
        options += _flags_for(bases)
        parents = [*(base.tag for base in bases), *re.findall(r"localhost/\S+", file.read_text())]
        folders = [context, *(Path(volume.partition(":")[0]) for volume in volumes)]
        digests = [*map(_digest_of, folders)]
        inputs = [target, arguments, file.read_text(), *map(_id_of, parents), *digests]
        # Even with all layers cached, a build takes up to a minute.
        last_build = archive.with_suffix(".inputs")
        if not _has_text(last_build, repr((inputs, _id_of(tag)))):
            _build(context, tag, *options)
            if digests == [*map(_digest_of, folders)]:  # nothing was edited meanwhile
                last_build.write_text(repr((inputs, _id_of(tag))))
        _archive(tag, archive)
    return archive


def _digest_of(folder: Path) -> str:
    """Hash the files that a build can see. If .dockerignore excludes "*", those are its exceptions."""
    ignore_file = folder / ".dockerignore"
    rules = ignore_file.read_text().splitlines() if ignore_file.exists() else []
    patterns = [rule[1:] for rule in rules if rule.startswith("!")] if "*" in rules else ["*"]
    roots = [root for pattern in patterns for root in folder.glob(pattern)]
    digest = hashlib.sha256()
    for path in sorted(path for root in roots for path in (root, *root.rglob("*"))):
        if path.is_file() and "__pycache__" not in path.parts:
            digest.update(f"\0{path.relative_to(folder)} {path.stat().st_mode}\0".encode())
            digest.update(path.read_bytes())
    return digest.hexdigest()


def _id_of(tag: str) -> str:
    """Return an empty string if there is no such image."""
    try:
        return run("buildah", "inspect", "--type", "image", "--format", "{{.FromImageID}}", tag)
    except LabError:
        return ""


def _has_text(file: Path, text: str) -> bool:
    return file.exists() and file.read_text() == text


def import_image(oci_archive: Path, tag: str) -> Path:
    """Give a release's image a name, and return an archive that nodes can load."""
    archive = _archive_of(tag)
    with locked("images"):
        image_id = run("buildah", "pull", "-q", f"oci-archive:{oci_archive}").split()[-1]
        run("buildah", "tag", image_id, tag)
        _archive(tag, archive)
    return archive


def _archive_of(tag: str) -> Path:
    layout.IMAGES.mkdir(parents=True, exist_ok=True)
    return layout.IMAGES / f"{tag.replace('/', '_').replace(':', '_')}.tar"


def load_everywhere(tag: str, archive: Path) -> None:
    """Load an image into every node of the running lab. A node keeps it when it is stopped."""
    loaded, image_id = layout.STATE / f"{archive.stem}.loaded", archive.with_suffix(".id").read_text()
    if not _has_text(loaded, image_id):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: _load(node, archive), layout.node_names()))
        loaded.write_text(image_id)
    say(f"loaded {tag}, {archive.stat().st_size / 1e6:.0f} MB")


def build_flags() -> list[str]:
    """The flags with which ``buildah bud`` builds the project's Dockerfile as the lab does."""
    return [*_WITHOUT_ENGINE, *_flags_for(layout.base_images())]


def _flags_for(images: list[layout.BaseImage]) -> list[str]:
    _make_base_images(images)
    arguments = [f"--build-arg={image.argument}={image.tag}" for image in images]
    return [*arguments, *_registry_access()]


def load_own_images(node: str) -> None:
    for tag in OWN_IMAGES:
        _load(node, _own_archive(tag))


def _own_archive(tag: str) -> Path:
    return layout.IMAGES / f"{tag.partition('/')[2].replace(':', '-')}.tar"


def _load(node: str, archive: Path) -> None:
    socket = layout.NODES / node / "run" / "containerd.sock"
    run("ctr", "-a", socket, "-n", "k8s.io", "images", "import", "--all-platforms", archive)


def _build(context: Path, tag: str, *options: str) -> None:
    run("buildah", "bud", "-q", *_WITHOUT_ENGINE, *options, "-t", tag, context)


def _registry_access() -> list[str]:
    """Give pip in a build the host's certificates and settings, and a cache that is kept.

    These are mounts, so the image doesn't contain them.
    """
    cache, configuration = layout.ROOT / "pip-cache", layout.ROOT / "pip.conf"
    cache.mkdir(exist_ok=True)
    lines = ["[global]", "disable-pip-version-check = true", "root-user-action = ignore"]
    for option, variable in (("cert", "PIP_CERT"), ("timeout", "PIP_DEFAULT_TIMEOUT")):
        if variable in os.environ:
            lines.append(f"{option} = {os.environ[variable]}")
    configuration.write_text("\n".join(lines) + "\n")
    mounts = {
        configuration: "/etc/pip.conf:ro",
        cache: "/root/.cache/pip:rw",
        Path("/etc/ssl/certs"): "/etc/ssl/certs:ro",
    }
    return [option for source, target in mounts.items() for option in ("-v", f"{source}:{target}")]


def _archive(tag: str, archive: Path) -> None:
    """Write the image to a file, unless the file has this image already."""
    image_id = _id_of(tag)
    mark = archive.with_suffix(".id")
    if archive.exists() and _has_text(mark, image_id):
        return
    mark.unlink(missing_ok=True)
    archive.unlink(missing_ok=True)
    run("buildah", "push", "-q", tag, f"docker-archive:{archive}:{tag}")
    mark.write_text(image_id)
