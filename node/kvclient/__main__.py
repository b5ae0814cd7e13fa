"""``python -m kvclient`` is ``kvctl``."""

from kvtools.ctl import main

if __name__ == "__main__":
    main()
