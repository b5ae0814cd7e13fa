"""A release refuses machine code that would run only on systems like the one that built it."""

from collections.abc import Callable
from pathlib import Path

import pytest
from release import portable
from release.tools import ReleaseError, run

pytestmark = pytest.mark.outside


@pytest.fixture
def link(need: Callable[[str], str], tmp_path: Path) -> Callable[..., Path]:
    """Builds a library that calls glibc, and returns its folder."""

    def build(*flags: str) -> Path:
        (tmp_path / "a.c").write_text("#include <unistd.h>\nint pid(void) { return getpid(); }\n")
        run(need("cc"), "-shared", "-fPIC", *flags, "-o", "liba.so.1", "a.c", cwd=tmp_path)
        return tmp_path

    return build


def test_a_library_for_a_newer_glibc_is_refused(
    link: Callable[..., Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    portable.check_libraries(link())
    monkeypatch.setattr(portable, "OLDEST_GLIBC", "2.1")
    with pytest.raises(ReleaseError, match=r"liba\.so\.1 needs glibc 2\."):
        portable.check_libraries(link())


def test_a_library_may_search_only_beside_itself(link: Callable[..., Path]) -> None:
    portable.check_libraries(link("-Wl,-rpath,$ORIGIN/../lib"))
    with pytest.raises(ReleaseError, match="would load libraries from /opt/python on"):
        portable.check_libraries(link("-Wl,-rpath,$ORIGIN:/opt/python"))
