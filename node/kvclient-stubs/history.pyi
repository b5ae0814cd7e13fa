from kvclient._services.history import *
