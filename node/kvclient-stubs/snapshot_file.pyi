from kvtools.snapshot_file import *
