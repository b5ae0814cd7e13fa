"""Packed files have standard formats, and every kind of damage is reported."""

import random
import tracemalloc
from collections.abc import Iterator

import pyrage
import pytest
import zstandard
from kvtools.stores import DamagedError, Key, WrongKeyError, pack, unpack

KEY = Key.generate()
CONTENT = random.Random(1).randbytes(200_000) + bytes(3_000_000)
FORMS = pytest.mark.parametrize(("key", "compress"), [(None, True), (KEY, True), (KEY, False)])


@FORMS
@pytest.mark.parametrize("size", [0, 1, (1 << 20) - 100, len(CONTENT)])
def test_the_libraries_alone_can_unpack_a_file(key: Key | None, compress: bool, size: int) -> None:
    file = b"".join(pack([b"", CONTENT[:size]], key, compress=compress))
    assert b"".join(unpack([file[:2], b"", file[2:]], key)) == CONTENT[:size]
    file = pyrage.decrypt(file, list(key.identities)) if key else file
    assert (zstandard.decompress(file, len(CONTENT)) if compress else file) == CONTENT[:size]


def test_a_plain_file_passes_only_without_a_key() -> None:
    assert b"".join(unpack([CONTENT])) == CONTENT
    with pytest.raises(WrongKeyError, match="is not encrypted"):
        b"".join(unpack([CONTENT], KEY))


@FORMS
def test_damage_is_reported(key: Key | None, compress: bool) -> None:
    file = b"".join(pack([CONTENT], key, compress=compress))
    for at in (25, 1000, 100_000, len(file) - 5, len(file) - 4, len(file) - 1):
        for damaged in (file[:at], file[:at] + bytes([file[at] ^ 1]) + file[at + 1 :]):
            with pytest.raises((DamagedError, WrongKeyError), match=r"^daily .*damaged"):
                list(unpack([damaged], key, name="daily"))


@FORMS
def test_an_error_of_the_source_is_not_taken_for_damage(key: Key | None, compress: bool) -> None:
    def failing(start: bytes) -> Iterator[bytes]:
        yield start
        raise OSError("the source failed")

    with pytest.raises(OSError, match="the source failed"):
        list(pack(failing(CONTENT), key, compress=compress))
    with pytest.raises(OSError, match="the source failed"):
        list(unpack(failing(b"".join(pack([CONTENT], key, compress=compress))[:100_000]), key))


def test_only_a_matching_secret_key_decrypts() -> None:
    public = Key.parse(str(KEY.recipients[0]))
    file = list(pack([b"content"], public))
    for key, problem in ((None, "no secret key"), (public, "no secret key"), (Key.generate(), "another key")):
        with pytest.raises(WrongKeyError, match=problem):
            list(unpack(file, key))
    assert b"".join(unpack(file, Key.parse(Key.generate().text + KEY.text))) == b"content"


@pytest.mark.parametrize("text", ["", "# nothing", "hunter2", "age1hunter2"])
def test_an_invalid_key_is_refused_and_not_shown(text: str) -> None:
    with pytest.raises(WrongKeyError, match="age-keygen") as raised:
        Key.parse(text)
    assert "hunter2" not in str(raised.value)


@FORMS
def test_memory_does_not_grow_with_the_file(key: Key | None, compress: bool) -> None:
    tracemalloc.start()
    try:
        packed = pack((bytes(1 << 20) for _ in range(64)), key, compress=compress)
        assert sum(map(len, unpack(packed, key))) == 64 << 20
        assert tracemalloc.get_traced_memory()[1] < 32 << 20
    finally:
        tracemalloc.stop()
