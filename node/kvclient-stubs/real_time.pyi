from kvclient._base.real_time import *
