"""Random edits of KVUsers, grants and labels, beside obstacles that last, chosen by a seed.

1. Withdrawn access ends within 30 s. It may wait only in the states that docs/reference/access.md lists, and
   `UsersMatch` then stops being true, unless that page says that it can't.
2. Access that was wanted all along never ends, not even between two calls to the members.

In the end, without obstacles, each KVUser has exactly the access that it should have.
"""
