"""``make release`` and ``make publish``: build everything that users download, and push it to a registry."""
