"""FastAPI runs both halves of a `def` dependency on pooled threads, which serve other requests."""

import asyncio
import threading
from collections.abc import Iterator
from typing import Annotated, Any

import httpx
import pytest
from fastapi import Depends, FastAPI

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
