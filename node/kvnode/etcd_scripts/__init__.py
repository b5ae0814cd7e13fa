"""Supports start scripts and backup jobs that were written for etcd, and look into the folder ``member``.

Start scripts recognize a restart by ``member/wal/*.wal``, which is a placeholder, or by ``member/snap/db``.
Backup jobs copy the latter, so it is a whole database in etcd's format.  A member never reads data from it.

Other packages use only ``hooks`` for a running member, and ``offline`` and ``importing`` for a stopped one.
"""
