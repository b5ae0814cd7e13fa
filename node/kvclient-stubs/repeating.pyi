from kvclient._transport.repeating import *
