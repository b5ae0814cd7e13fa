from kvclient._services.changes import *
