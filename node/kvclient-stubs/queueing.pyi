from kvclient._recipes.queueing import *
