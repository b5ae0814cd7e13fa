"""Sends the corpus and some random input to all parsers. ``make hunt NAME=fuzz`` runs longer."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.slow
@pytest.mark.timeout(1200)  # it takes much longer beside other tests
def test_random_input_breaks_no_parser() -> None:
    seed = random.randrange(1, 2**32)
    result = subprocess.run(
        [sys.executable, "-m", "kvtest.fuzz", f"--seed={seed}"],
        env=os.environ | {"PYTHONPATH": f"{ROOT / 'node'}:{ROOT / 'tests' / 'support'}"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )
    assert result.returncode == 0, result.stdout[-8000:]
