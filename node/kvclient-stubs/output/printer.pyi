from kvtools.output.printer import *
