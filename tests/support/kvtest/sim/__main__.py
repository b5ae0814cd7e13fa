"""The command behind ``make hunt NAME=sim``."""

import sys

from kvtest.sim.seeds import main

sys.exit(main())
