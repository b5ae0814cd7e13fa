"""`make green` and `make nightly`: the tests that are too long for CI. They run only what is due."""
