"""The checks of `spec.auth`."""

import pytest
from kvoperator.model.auth import read_root_secret
from kvoperator.model.reading import Reader, SpecError


def test_the_secret_with_which_the_operator_logs_in_cannot_be_the_users_too():
    auth = Reader({"managed": True, "secretName": "demo-root-applied"}, "spec.auth")
    with pytest.raises(SpecError, match=r"spec\.auth\.secretName"):
        read_root_secret(auth, "demo")
    assert read_root_secret(auth, "other") == "demo-root-applied"
