from kvtools.output.table import *
