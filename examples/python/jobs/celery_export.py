"""A request takes a lock and passes it to a Celery job as a string.

Further requests are therefore rejected while the job is still in the queue. Only one `resume` of
the string succeeds. A retry or a second delivery carries the same string, and has to acquire the
lock itself.
"""

import fencelock
from celery_task import AT_LEAST_ONCE, app, client
from yours import write_export


def export_lock(account: int) -> fencelock.Lock:
    # Choose a ttl that covers the time in the queue, because a detached lease isn't renewed. After
    # the ttl the job still runs, but another request can queue a second export. The ttl is also the
    # wait after a killed worker, so if your queue is slow, keep the ttl short and call
    # `lease.renew(seconds)` before the detach.
    return client.lock(f"export/{account}", ttl=300, max_hold=3600)


def request_export(account: int) -> bool:
    lease = export_lock(account).try_acquire()
    if lease is None:
        return False  # an export is queued or running
    with lease:  # releases only if the detach fails
        detached = lease.detach()
    try:
        export.delay(account, detached)
    except BaseException:  # the broker is down, or the request is cancelled
        client.resume(detached).release()
        raise
    return True


@app.task(**AT_LEAST_ONCE, time_limit=3000)
def export(account: int, detached: str) -> None:
    try:
        lease = client.resume(detached)
    except fencelock.LockLost:  # an earlier delivery has used the string, or it has expired
        lease = export_lock(account).acquire(timeout=0)
    with lease:
        write_export(account)  # runs again after a second delivery
