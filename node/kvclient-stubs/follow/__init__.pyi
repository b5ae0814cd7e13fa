from kvclient._services.follow import *
