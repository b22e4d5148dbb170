"""A crowd of buyers that sells out a product, and the audit of such sales."""

import os
import random
import signal
import subprocess
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, field
from typing import IO

import redis
from shop import offer, orders_and_stock, program
from sqlalchemy import Engine

UNITS = 25
BUYERS = 8
ATTEMPTS = 4 * UNITS  # ends a buyer that never sees an empty stock
# Short enough for pauses to outlast it, and long enough for both watchdogs to renew in time.
SHORT_TTL = 0.3
LONG_TTL = 60.0
HANG = 180.0

Process = subprocess.Popen[str]


@dataclass
class Round:
    """The outcome of one product's sale."""

    orders: int = 0
    stock: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)

    @property
    def is_oversold(self) -> bool:
        return self.orders + self.stock > UNITS

    def complaint(self, is_safe: bool) -> str | None:
        """Returns the reason why the round fails the test. An unsafe way must sell out too."""
        found = f"{self.orders} orders and a stock of {self.stock} for {UNITS} units"
        if is_safe and self.orders + self.stock != UNITS:
            return f"doesn't add up: {found}"
        if self.orders < UNITS or (is_safe and self.stock != 0):
            return f"not sold out: {found}"
        return None


@dataclass
class Crowd:
    """Buyer processes. Their faults empty the Redis database of ``locks``."""

    languages: tuple[str, ...]
    shop: Engine
    locks: str
    log: IO[str] | None = None
    size: int = BUYERS
    spared: int = 0
    """The number of buyers that are never killed. They are the first ones."""
    buyers: list[Process] = field(default_factory=list)
    started: int = 0

    def sell_out(self, way: str, has_faults: bool) -> Round:
        self.buyers += [self.start() for _ in range(self.size - len(self.buyers))]
        product = f"product/{uuid.uuid4()}"
        offer(self.shop, product, UNITS)
        order = f"{product},{way},{SHORT_TTL if has_faults else LONG_TTL}"
        outcome = Round()
        with ThreadPoolExecutor(self.size) as threads:
            try:
                # Faults begin after all buyers have started, or most would hit an idle process.
                list(threads.map(lambda one: ask(one, order, "ready"), self.buyers, timeout=HANG))
                sales = [threads.submit(ask, buyer, "", "done") for buyer in self.buyers]
                end = time.monotonic() + HANG
                while wait(sales, timeout=random.uniform(0, 0.05)).not_done:
                    assert time.monotonic() < end, f"{self.languages}, {way}: the sale hangs"
                    if has_faults:
                        self.disturb(outcome.faults)
                for sale in sales:
                    outcome.errors += sale.result()
            except BaseException:
                for buyer in self.buyers:
                    buyer.kill()  # ends the threads
                raise
        self.buyers = [buyer for buyer in self.buyers if buyer.poll() is None]
        outcome.orders, outcome.stock = orders_and_stock(self.shop, product)
        return outcome

    def start(self) -> Process:
        language = self.languages[self.started % len(self.languages)]
        self.started += 1
        command = program(language, self.shop.url, self.locks, ATTEMPTS)
        pipe = subprocess.PIPE
        return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=self.log, text=True)

    def disturb(self, faults: Counter[str]) -> None:
        victim = random.choice([buyer for buyer in self.buyers if buyer.poll() is None])
        chance = random.random()
        # One kill at most leaves buyers to finish the sale.
        if chance < 0.02 and not faults["kill"] and victim not in self.buyers[: self.spared]:
            victim.kill()
            victim.wait()
            faults["kill"] += 1
        elif chance < 0.4:
            victim.send_signal(signal.SIGSTOP)
            time.sleep(random.uniform(0, 2 * SHORT_TTL))
            victim.send_signal(signal.SIGCONT)
            faults["pause"] += 1
        elif chance < 0.6:
            with redis.Redis.from_url(self.locks) as server:
                server.flushdb()
            faults["flush"] += 1
        # A cut would hit the buyers of another database too. Only the long sale has no such buyers.
        elif chance < 0.7 and self.spared:
            with redis.Redis.from_url(self.locks) as server:
                server.client_kill_filter(user="default")
            faults["cut"] += 1

    def close(self) -> None:
        for buyer in self.buyers:
            buyer.kill()
            buyer.communicate()


def ask(buyer: Process, line: str, reply: str) -> Counter[str]:
    """Sends a line, and counts the buyer's errors until it replies or is killed."""
    assert buyer.stdin is not None and buyer.stdout is not None
    errors: Counter[str] = Counter()
    with suppress(BrokenPipeError):  # the exit code below tells a kill from a crash
        os.write(buyer.stdin.fileno(), f"{line}\n".encode())
    for printed in buyer.stdout:
        word, _, kind = printed.strip().partition(" ")
        if word == reply:
            return errors
        assert word == "error", f"a buyer printed {printed!r}"
        errors[kind] += 1
    assert buyer.wait() == -signal.SIGKILL, f"a buyer crashed with exit code {buyer.returncode}"
    return errors
