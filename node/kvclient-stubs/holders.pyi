from kvclient._recipes.holders import *
