from kvclient._services.lease import *
from kvclient._services.lease import Stream as Stream
