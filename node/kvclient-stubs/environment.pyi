from kvclient._transport.environment import *
