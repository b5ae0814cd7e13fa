from kvtools.output.simple import *
