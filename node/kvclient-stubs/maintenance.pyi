from kvclient._services.maintenance import *
