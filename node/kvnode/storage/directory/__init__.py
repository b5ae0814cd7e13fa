"""The data directory: its layout, its identity, and the checks at startup."""
