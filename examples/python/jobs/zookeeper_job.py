"""A short scheduled job that runs once for all servers on ZooKeeper, which has no min_hold.

The job keeps its lock until late servers have skipped their run, even if it fails. Raise the 30 s
if a server can be later than that.
"""

import time

import fencelock
from yours import delete_old_carts

client = fencelock.connect("zookeeper://127.0.0.1/")


@client.lock("nightly", max_hold=3600).skip_if_locked
def clean_up() -> None:
    end = time.monotonic() + 30
    try:
        delete_old_carts()
    finally:
        time.sleep(max(0, end - time.monotonic()))
