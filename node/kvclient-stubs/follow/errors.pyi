from kvclient._services.follow.errors import *
