from kvclient._services.watch import *
from kvclient._services.watch import Stream as Stream
