from kvtools.output.message_printer import *
