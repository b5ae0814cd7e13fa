import pytest
from kvtest.aging.figures import keeps_growing


@pytest.mark.parametrize(
    ("values", "grows"),
    [(range(40), True), ([*range(20), *[20] * 20], False), ([0, 50, 100] * 16, False)],
    ids=["leak", "cache", "sawtooth"],
)
def test_only_a_steady_rise_fails_the_hunt(values, grows):
    assert keeps_growing("memory, MiB", list(values)) == grows
