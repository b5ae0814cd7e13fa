from kvtools.output import *
