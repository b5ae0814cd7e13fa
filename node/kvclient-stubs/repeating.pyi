from kvclient._transport.retry import *
