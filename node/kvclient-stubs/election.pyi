from kvclient._recipes.election import *
