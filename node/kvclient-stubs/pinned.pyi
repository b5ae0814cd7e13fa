from kvclient._services.pinned import *
