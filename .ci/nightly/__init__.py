"""`make nightly`: all tests at full size and the long hunts, in parts of at most 20 minutes."""
