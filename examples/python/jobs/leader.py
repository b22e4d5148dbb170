"""Leader election: the instance that holds the lock leads, and the others wait for it.

Closing the client stops the loop. A waiting instance gets Closed, while the leader finishes its
current piece of work under the lock, and then hands over.

In a service that also handles requests, connect a separate client for the loop at each start,
because a closed client never works again. Run `campaign` in a thread with `daemon=True`, or the
process never reaches its `atexit` functions. At shutdown, close that client and join the thread.
"""

import logging
import signal
import time

import fencelock
from yours import take_one_unit

client = fencelock.connect("redis://127.0.0.1/", lazy=True)


def campaign() -> None:
    while not client.closed:
        try:
            with client.lock("shop/leader", group="leader") as lease:
                while lease.held and not client.closed:
                    take_one_unit(lease.token)  # one short piece of the leader's work
                    time.sleep(0.1)
        except fencelock.Closed:
            return
        except (fencelock.LockLost, fencelock.Unavailable) as error:
            logging.warning("not leading: %s", error)
            time.sleep(1)


signal.signal(signal.SIGTERM, lambda *_: client.close())
campaign()
