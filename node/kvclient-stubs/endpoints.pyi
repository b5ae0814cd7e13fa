from kvclient._transport.endpoints import *
