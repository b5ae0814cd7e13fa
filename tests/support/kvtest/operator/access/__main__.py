"""`make hunt NAME=access`."""

from kvtest.operator.access.story import play
from kvtest.operator.seeds import hunt

if __name__ == "__main__":
    raise SystemExit(hunt(play, "edit KVUsers, grants and labels of simulated clusters, beside obstacles"))
