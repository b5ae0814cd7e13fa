"""Runs a member for which 127.0.0.1 is an address on the network, so that tests need no root for one.

Its local clients dial another loopback address, or a Unix socket. It has a ``faulty_disk``.
"""

import sys
from ipaddress import ip_network

from kvnode.cli import main
from kvnode.rpc import local
from kvtest import faulty_disk

COMMAND = (sys.executable, "-P", __file__)

if __name__ == "__main__":
    local.LOOPBACK = tuple(local.LOOPBACK[0].address_exclude(ip_network("127.0.0.1")))
    faulty_disk.install()
    sys.exit(main())
