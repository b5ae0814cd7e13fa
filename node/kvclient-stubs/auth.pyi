from kvclient._services.auth import *
