from kvtools.output.json_printer import *
