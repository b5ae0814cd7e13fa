"""`make nightly`: the tests and hunts that are too long for CI, in parts of at most 20 minutes."""
