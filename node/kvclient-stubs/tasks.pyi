from kvclient._base.tasks import *
