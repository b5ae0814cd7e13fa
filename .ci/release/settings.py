"""What a release is called, where it is built, and where users will find it."""

import platform
import re
from dataclasses import dataclass
from pathlib import Path

from kvnode import __version__

from release.tools import ReleaseError

#: Image platforms, by the name that Linux gives the processor.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
PYTHONS = ("3.11", "3.12", "3.13", "3.14")
#: The Dockerfile's targets, and their repositories.
IMAGES = {"node": "kvcluster-node", "operator": "kvcluster-operator", "etcd": "kvcluster-etcd"}

_REGISTRY = re.compile(
    r"(localhost|[a-z0-9-]+(\.[a-z0-9-]+)+|[a-z0-9-]+(?=:))(:\d+)?(/[a-z0-9][a-z0-9._-]*)*"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    dist: Path
    work: Path
    registry: str = ""
    download_url: str = ""
    project_url: str = ""
    architectures: tuple[str, ...] = tuple(ARCHITECTURES.values())
    pythons: tuple[str, ...] = PYTHONS
    version: str = __version__

    def __post_init__(self) -> None:
        if self.registry and not _REGISTRY.fullmatch(self.registry):
            raise ReleaseError(f"REGISTRY must be HOST[:PORT][/PATH] in lower case, not {self.registry}")
        if self.registry.partition("/")[0] in ("docker.io", "index.docker.io", "registry-1.docker.io"):
            raise ReleaseError("REGISTRY must allow PATH/charts/NAME, and Docker Hub has only two levels")
        for name, url in (("DOWNLOAD_URL", self.download_url), ("PROJECT_URL", self.project_url)):
            if url and not re.fullmatch(r"https?://[^/\s]\S*", url):
                raise ReleaseError(f"{name} must start with https:// or http://, not {url}")
        for architecture in set(self.architectures) - set(ARCHITECTURES.values()):
            raise ReleaseError(f"ARCHITECTURES may name amd64 and arm64, not {architecture}")

    def repository(self, name: str) -> str:
        return f"{self.registry}/{name}" if self.registry else name

    def url(self, file: Path) -> str:
        return f"{self.download_url.rstrip('/')}/{file.name}" if self.download_url else file.as_uri()

    def image_archive(self, name: str, architecture: str) -> Path:
        return self.dist / f"{name}-{self.version}-linux-{architecture}.oci.tar"

    def chart_archive(self, name: str) -> Path:
        return self.dist / f"{name}-{self.version}-chart.oci.tar"

    def plugin_archive(self, architecture: str) -> Path:
        return self.dist / f"kubectl-kv-{self.version}-linux-{architecture}.tar.gz"

    def sbom(self, archive: Path) -> Path:
        return self.dist / re.sub(r"\.(oci\.tar|tar\.gz)$", ".spdx.json", archive.name)

    def files(self) -> list[Path]:
        """What users download. The hidden files in dist are the builder's own."""
        return sorted(file for file in self.dist.glob("[!.]*") if file.is_file())


def own_architecture() -> str:
    if platform.system() != "Linux" or platform.machine() not in ARCHITECTURES:
        raise ReleaseError(f"this needs Linux on x86-64 or arm64, not {platform.platform()}")
    return ARCHITECTURES[platform.machine()]
