"""``kvctl watch`` with a command that can't be run."""

import json


def test_a_value_that_is_too_large_for_a_variable_is_named(kvctl, space):
    put = kvctl("put", space, "-w", "json", stdin=b"x" * (1 << 20))
    revision = json.loads(put.text)["header"]["revision"]
    done = kvctl("watch", space, f"--rev={revision}", "--", "true")
    assert done.code != 0
    assert f'for the key "{space}", whose value has 1048576 bytes' in done.error_text
