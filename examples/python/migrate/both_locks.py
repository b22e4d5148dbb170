"""The first of two deployments takes your old lock, `old`, and then fencelock's, `lock`.

Here, `old` expires after 10 s without renewal, so the wait for `lock` lasts a quarter of that time.
On MongoDB, also connect with `request_timeout=2.5` during this deployment, because a stalled server
otherwise stretches the wait to 10 s.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import fencelock
from yours import lock, old


def acquire_both() -> fencelock.Lease:
    while True:
        old.acquire()  # must wait or raise, and never return False
        try:
            lease: fencelock.Lease = lock.acquire(timeout=2.5)
            return lease
        except BaseException as error:
            old.release()  # after a timeout, let others try for a moment
            if not isinstance(error, fencelock.LockTimeout):
                raise


@contextmanager
def product_locked() -> Iterator[fencelock.Lease]:
    lease = acquire_both()
    try:
        with lease:  # ends before the old lock
            yield lease
    finally:
        old.release()
