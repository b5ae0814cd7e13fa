from kvclient._transport.forking.gate import *
