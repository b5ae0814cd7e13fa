from kvclient._transport.forking import *
