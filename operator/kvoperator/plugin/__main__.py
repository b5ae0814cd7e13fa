"""``python -m kvoperator.plugin`` is ``kubectl kv``."""

from kvoperator.plugin import main

main()
