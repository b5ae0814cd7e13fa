from kvtools.output.go_text import *
