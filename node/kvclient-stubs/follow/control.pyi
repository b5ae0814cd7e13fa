from kvclient._services.follow.control import *
