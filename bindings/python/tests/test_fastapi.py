"""FastAPI runs both halves of a `def` dependency on pooled threads, which serve other requests."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from typing import Annotated, Any

import httpx
import pytest
from fastapi import Depends, FastAPI, HTTPException

from fencelock import Client, InvalidArgument, Lease, Lock

pytestmark = pytest.mark.parametrize("url", ["memory"], indirect=True)


class Service:
    """An application whose requests hold one lock object until the test lets them finish."""

    def __init__(self, lock: Lock) -> None:
        self.threads: set[int] = set()
        self._app = FastAPI()

        def locked() -> Iterator[Lease]:
            self.threads.add(threading.get_ident())
            with lock as lease:
                yield lease

        @self._app.get("/")
        async def view(lease: Annotated[Any, Depends(locked)]) -> None:
            self._entered.set_result((lease, may_finish := asyncio.Event()))
            await may_finish.wait()

    async def begin(self) -> tuple[Lease, Any]:
        """Returns the lease of a new request, and a function that finishes the request."""
        self._entered: asyncio.Future[Any] = asyncio.Future()
        http = httpx.AsyncClient(transport=httpx.ASGITransport(self._app))
        response = asyncio.create_task(http.get("http://shop/"))
        done, _ = await asyncio.wait([self._entered, response], return_when=asyncio.FIRST_COMPLETED)
        lease, may_finish = done.pop().result()

        async def finish() -> None:
            may_finish.set()
            (await response).raise_for_status()

        return lease, finish


def test_g6_each_request_releases_its_own_permit(client: Client) -> None:
    async def main() -> None:
        service = Service(client.lock("a", limit=3))
        requests = [await service.begin() for _ in range(3)]
        for number, (_, finish) in enumerate(requests):
            await finish()
            assert [lease.held for lease, _ in requests] == [n > number for n in range(3)]

    asyncio.run(main())


def test_g1_a_request_never_re_enters_the_rlock_of_another(client: Client) -> None:
    async def main() -> None:
        service = Service(client.rlock("a", timeout=0))
        lease, finish = await service.begin()
        with pytest.raises(InvalidArgument, match=r"`client\.lock`"):
            await service.begin()
        assert lease.held and len(service.threads) == 1
        await finish()
        assert not lease.held

    asyncio.run(main())


@pytest.mark.slow
def test_g11_pymongo_writes_in_the_transaction_of_a_dependency_through_its_session(
    client: Client, name: str, stores: Callable[[str], Any]
) -> None:
    app, lock, store = FastAPI(), client.lock(name), stores("mongodb")

    def locked() -> Iterator[Any]:
        with lock.transaction(store.database) as session:
            yield session

    @app.post("/")
    def sell(fails: bool, session: Annotated[Any, Depends(locked, scope="function")]) -> None:
        store.database.sale.insert_one({}, session=session)
        if fails:
            raise HTTPException(409)

    async def main() -> list[httpx.Response]:
        http = httpx.AsyncClient(transport=httpx.ASGITransport(app))
        return await asyncio.gather(*(http.post(f"http://shop/?fails={n}") for n in (1, 0)))

    assert [reply.status_code for reply in asyncio.run(main())] == [409, 200]
    assert store.sales() == 1
