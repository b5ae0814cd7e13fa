from kvclient._base.pickling import *
