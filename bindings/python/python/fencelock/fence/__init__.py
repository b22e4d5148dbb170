"""The fence: a database transaction that ends before the next holder's transaction begins its work.

Each transaction first writes its token to the lock's row in your database, which rejects a stale
holder and makes the next holder wait for the commit.

The first call of ``Lock.transaction`` imports this package. Its modules are internal:

- ``transaction`` has the object for ``with``, and ``block`` runs one entry into that object.
- ``target`` has the interface to a library. ``adapter``, ``dbapi``, ``django``, ``pymongo`` and
  ``sqlalchemy`` implement it, and ``detect`` chooses the implementation.
- ``connection`` runs the core's statements, and checks that the transaction is still intact.
- ``uncommitted`` remembers the fences that outlive their block.
- ``coroutines`` lets blocking and asynchronous libraries share one implementation.
"""
