"""Prints kvctl's results.  There is one printer class per format, all with the same methods."""
