from kvclient._recipes.tenure import *
