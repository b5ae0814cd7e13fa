from kvtools.output.gojson import *
