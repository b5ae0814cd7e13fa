"""Every wait ends: each flow of the operator meets each failure that lasts. ``make hunt NAME=waits``.

`flows` and `obstacles` are the two sides of the matrix, and `cell` has the rules that hold in each cell.
"""
