from kvclient._transport.channel import *
