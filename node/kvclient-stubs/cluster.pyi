from kvclient._services.cluster import *
