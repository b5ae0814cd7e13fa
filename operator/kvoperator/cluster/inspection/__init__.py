"""Finds out whether the certificates of a cluster work, whoever has issued them."""
