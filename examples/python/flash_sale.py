"""Eight workers sell out a product in SQLite. FENCELOCK_URL says where the lock is kept."""

import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import fencelock

STOCK = 100
WORKERS = 8

# `fencelock fence sqlite` prints the first table, which `lock.transaction` needs.
SCHEMA = f"""
CREATE TABLE fencelock_fence (
  name text PRIMARY KEY,
  token bigint NOT NULL,
  CONSTRAINT fencelock_lock_lost CHECK (token > 0)
);
CREATE TABLE product (id integer PRIMARY KEY, stock integer NOT NULL);
INSERT INTO product VALUES (123, {STOCK});
"""


def sell_one_unit(client: fencelock.Client, database: sqlite3.Connection) -> bool:
    """Returns False if the product is sold out."""
    # Acquires the lock, begins a transaction, commits it, and only then releases the lock.
    with client.lock("product/123", timeout=30).transaction(database):
        (stock,) = database.execute("SELECT stock FROM product WHERE id = 123").fetchone()
        if stock == 0:
            return False
        database.execute("UPDATE product SET stock = ? WHERE id = 123", [stock - 1])
        return True


def sell_until_sold_out(client: fencelock.Client, file: Path) -> int:
    """Returns the number of units that this worker has sold."""
    sold = 0
    with closing(sqlite3.connect(file)) as database:
        while sell_one_unit(client, database):
            sold += 1
    return sold


def main() -> int:
    with TemporaryDirectory() as folder, fencelock.connect() as client:
        file = Path(folder) / "shop.db"
        with closing(sqlite3.connect(file)) as database:
            database.executescript(SCHEMA)
        with ThreadPoolExecutor(WORKERS) as pool:
            workers = [pool.submit(sell_until_sold_out, client, file) for _ in range(WORKERS)]
            sold = sum(worker.result() for worker in workers)
    print(f"sold {sold} of {STOCK} units")
    return 0 if sold == STOCK else 1


if __name__ == "__main__":
    sys.exit(main())
