"""A hunt for careless clients: ``make hunt NAME=careless``.

An ordinary user repeats a short pattern of calls against three members under a real memory limit, until it is
refused or its time is up.  A quiet user works beside it.  The rules:

- No member dies, and every member starts again.  A user who has filled the memory goes on after the restart.
- The quiet user fails no call, loses no lease, and never waits long.
- ``top`` names the culprit and its hottest key, and explains four fifths of the members' CPU time.
- Root can clean up.

The store is small only in patterns with a quota, because without one a client may fill it.

The other half of the hunt, ``stories``, asks whether the guards let ordinary work through.
"""
