from kvclient._base.arguments import *
