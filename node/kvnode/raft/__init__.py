"""Raft as a pure state machine: messages, ticks and proposals in, ``Ready`` out.

It uses no clock, random numbers, threads, sockets or logging, so every run can be replayed from its inputs.
This package is the *core*.  The *shell* is the code around it that does the I/O (``server.core``).
"""
