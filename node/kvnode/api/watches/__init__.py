"""What the Watch, Lock and Election services share to follow changes of keys."""
