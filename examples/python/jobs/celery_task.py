"""A Celery task that runs at least once, and never twice at the same time for one order.

When a worker is killed, Celery delivers its job again while the dead worker's lock is still there.
So the task fails with LockTimeout, and Celery retries it. A job that loses its lock continues,
unless it checks its lease, and is retried afterwards. After a TERM, the worker finishes its running
jobs under their locks.
"""

import fencelock
from celery import Celery
from yours import send_parcel

client = fencelock.connect("redis://127.0.0.1/", lazy=True)
app = Celery("jobs", broker="redis://127.0.0.1/")

AT_LEAST_ONCE = dict(
    acks_late=True,  # with the next line: deliver the job again if its worker dies
    reject_on_worker_lost=True,
    autoretry_for=(fencelock.LockTimeout, fencelock.LockLost, fencelock.Unavailable),
    retry_backoff=True,
    retry_backoff_max=5,
    max_retries=None,  # the default of three retries would end before a dead worker's ttl
)


# Keep time_limit below max_hold, so that the prefork pool kills a hanging job before its lock ends.
# Other pools may ignore that limit, and then retry forever a job that always outlasts max_hold.
#
# Put the lock below the task's decorator and any that changes the arguments, but above one that
# commits. The arguments fill the name as in `str.format`.
@app.task(**AT_LEAST_ONCE, time_limit=540)
@client.lock("order/{order_id}", timeout=0, max_hold=600)
def ship(order_id: int) -> None:
    send_parcel(order_id)  # must do nothing if the parcel has been sent
