from kvclient._recipes.lock import *
