from kvclient._services.takeover import *
