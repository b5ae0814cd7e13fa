from kvclient._transport.connection import *
