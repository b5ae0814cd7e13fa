"""The lane that takes access away. A KVUser's own pass only gives it."""
