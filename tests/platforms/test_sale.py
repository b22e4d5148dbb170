"""A Windows C program, an aarch64 Python, a Linux Java and a Worker share one sale."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise

from conftest import Worker
from platforms import HANG_TIMEOUT, program

PROCESSES = ["windows/c", "aarch64/python3.15", "linux/java"]
STOCK = 400


class Shop:
    """Stores whatever a buyer writes. Only the lock keeps two buyers from selling one unit."""

    def __init__(self) -> None:
        self.stock = STOCK
        self.tokens: list[int] = []
        self.sales: list[tuple[str, int]] = []
        self.start = threading.Barrier(len(PROCESSES) + 1, timeout=HANG_TIMEOUT)

    def reply(self, buyer: str, line: str) -> int:
        match line.split():
            case ["ready"]:
                self.start.wait()
            case ["read", token]:
                self.tokens.append(int(token))
            case ["write", stock]:
                self.stock = int(stock)
                self.sales.append((buyer, self.stock))
            case _:
                raise AssertionError(f"{buyer} has said {line!r}")
        return self.stock


def test_g1_four_platforms_sell_every_unit_once(worker: Worker, redis_url: str, name: str) -> None:
    shop = Shop()

    def serve_process(buyer: str) -> None:
        with program(buyer).start("buy", redis_url, name) as process:
            assert process.stdin and process.stdout
            for line in process.stdout:
                print(shop.reply(buyer, line), file=process.stdin, flush=True)
            errors = process.communicate()[1]
        assert process.returncode == 0, errors

    class ServeWorker(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            line = self.rfile.read(int(self.headers["Content-Length"])).decode()
            reply = shop.reply("workerd", line)
            self.wfile.write(f"HTTP/1.0 200 OK\r\n\r\n{reply}".encode())

    with (
        ThreadingHTTPServer(("127.0.0.1", 0), ServeWorker) as http,
        ThreadPoolExecutor(5) as threads,
    ):
        threads.submit(http.serve_forever)
        try:
            buyers = [threads.submit(serve_process, buyer) for buyer in PROCESSES]
            worker("buy", redis_url, name, f"http://127.0.0.1:{http.server_port}/")
            for buyer in buyers:
                buyer.result(HANG_TIMEOUT)
        finally:
            shop.start.abort()
            http.shutdown()

    assert [stock for _, stock in shop.sales] == [*reversed(range(STOCK))]
    assert all(earlier < later for earlier, later in pairwise(shop.tokens))
    shares = Counter(buyer for buyer, _ in shop.sales)
    assert shares.keys() == {*PROCESSES, "workerd"}, shares
