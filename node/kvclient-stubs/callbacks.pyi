from kvclient._services.callbacks import *
