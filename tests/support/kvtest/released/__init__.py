"""The released versions: their code, their data and their public names."""

from pathlib import Path

#: Both call themselves 0.1.0. They have no feature levels, no readers and no following.
RELEASES_0_1 = ("d518baa", "a700486")
#: The oldest release from which one upgrades directly. Its highest feature level is 2.
RELEASE_0_10 = "ef515926"
#: The oldest first.
RELEASES = (
    *RELEASES_0_1,
    "2184b70",
    "b4ff4e1e",
    "fceea2f9",
    "52eba8b2",
    "4b48c0ff",
    "72ed195a",
    "623c1e8b",
    "7a40b041",
    RELEASE_0_10,
    "dad3bbbc",
)


def kvctl_package(checkout: Path) -> str:
    """Return the package that runs kvctl in a checkout of any version."""
    return "kvclient" if (checkout / "node/kvclient/__main__.py").exists() else "kvtools"
