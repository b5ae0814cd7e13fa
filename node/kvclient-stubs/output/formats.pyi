from kvtools.output.formats import *
