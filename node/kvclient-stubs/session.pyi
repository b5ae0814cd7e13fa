from kvclient._recipes.session import *
