from kvclient._transport.relocation import *
