"""Group commit: one fenced transaction serves all buyers that wait in this process.

Keep one ``GroupCommit`` for each popular product. In each request, call ``submit(order).result()``,
or await ``asyncio.wrap_future(submit(order))``.

- End your own transaction before you wait, including an open ``Session``, because the batch may
  need your row, lock or connection. Your rollback doesn't undo a sale.
- An exception fails the whole batch, so return "sold out" as a result. After an error in the commit
  or its callbacks, check if the orders were stored.
- The lock's timeout counts from a batch's first order. An order stays in its batch even if the
  buyer stops waiting, unless ``future.cancel()`` returns True.
- The batch runs on its own thread, so ``sell`` doesn't see your request's thread-locals. Fork your
  workers before the first order.
"""

from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import AbstractContextManager
from threading import Lock, Thread


class GroupCommit[Database, Order, Result]:
    """Calls ``sell(database, orders)`` in ``transaction()``, and expects one result per order."""

    def __init__(
        self,
        transaction: Callable[[], AbstractContextManager[Database]],
        sell: Callable[[Database, list[Order]], Iterable[Result]],
    ) -> None:
        self._transaction = transaction
        self._sell = sell
        self._mutex = Lock()
        self._waiting: dict[Future[Result], Order] = {}

    def submit(self, order: Order) -> Future[Result]:
        """Returns a future that gets its result after the commit, or the error of its batch.

        Cancelling the future withdraws the order, unless its batch has begun.
        """
        future: Future[Result] = Future()
        with self._mutex:
            if not self._waiting:
                # The batch has its own thread, so an interrupted buyer can't strand the others.
                Thread(target=self._run_batch, daemon=False).start()
            self._waiting[future] = order
        return future

    def _take_waiting(self) -> dict[Future[Result], Order]:
        with self._mutex:
            taken, self._waiting = self._waiting, {}
        return {future: taken[future] for future in taken if future.set_running_or_notify_cancel()}

    def _run_batch(self) -> None:
        batch = None
        try:
            with self._transaction() as database:
                batch = self._take_waiting()  # includes the orders that arrived during the wait
                results = self._sell(database, list(batch.values())) if batch else []
                replies = list(zip(batch, results, strict=True))
        except BaseException as error:
            for future in self._take_waiting() if batch is None else batch:
                future.set_exception(error)
        else:
            for future, result in replies:
                future.set_result(result)
