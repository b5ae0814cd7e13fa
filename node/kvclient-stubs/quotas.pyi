from kvclient._services.quotas import *
