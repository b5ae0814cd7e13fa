"""`make nightly`: the tests and hunts that are too long for CI, in slices of at most 20 minutes."""
