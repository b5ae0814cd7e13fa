from kvtools.output.stdout import *
