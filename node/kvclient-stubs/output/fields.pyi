from kvtools.output.fields import *
