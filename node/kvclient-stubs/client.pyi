from kvclient._services.client import *
from kvclient._services.client import SortOrder as SortOrder
from kvclient._services.client import SortTarget as SortTarget
from kvclient._services.client import asynchronous as asynchronous
