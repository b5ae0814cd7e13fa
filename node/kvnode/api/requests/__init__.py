"""How reads and writes are admitted, executed and answered.  Several services share this code."""
