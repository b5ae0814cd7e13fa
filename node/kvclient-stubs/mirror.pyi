from kvclient._recipes.mirror import *
