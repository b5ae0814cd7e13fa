"""Old forms that the record of released names can't express."""

import subprocess
import sys


def test_a_module_that_is_already_loaded_has_its_released_names_under_its_released_path():
    program = """
from kvtools.console.edits import count_keys
from kvclient.console import edits
assert edits.weigh is count_keys
"""
    subprocess.run([sys.executable, "-c", program], check=True)
