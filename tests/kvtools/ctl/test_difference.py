"""The difference of two values, as a terminal shows it."""

import difflib

from kvtools.ctl import difference
from kvtools.ctl.difference import change


def value(lines):
    return "".join(f"{line}\n" for line in lines).encode()


def test_changed_lines_are_a_unified_diff():
    old = [str(number) for number in range(20)]
    for new in old[1:], [*old, "a"], [*old[:3], "a", *old[4:15], *old[16:]], ["a"], []:
        expected = list(difflib.unified_diff(old, new, n=2, lineterm=""))[2:]
        assert change(value(old), value(new)).split("\n    ")[1:] == expected


def test_difflib_gets_only_a_window_of_a_long_value(monkeypatch):
    sizes = []
    find = difflib.SequenceMatcher.find_longest_match

    def counted(self, *bounds):
        sizes.append(max(len(self.a), len(self.b)))
        return find(self, *bounds)

    monkeypatch.setattr(difflib.SequenceMatcher, "find_longest_match", counted)
    old = [str(number) for number in range(40_000)]
    new = ["first", *old[1:30_000], "later", *old[30_001:]]
    shown = difference.change(value(old), value(new)).split("\n    ")
    assert [line for line in shown if line[:1] in ("-", "+")] == ["-0", "+first", "-30000", "+later"]
    assert max(sizes) <= 1500
