"""Tests of the fence for several names, whose rows share a statement."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from typing import Any

import mysql.connector
import pytest
from sqlalchemy import Connection, Engine, NullPool, create_engine, event, text
from sqlalchemy.exc import DBAPIError

import fencelock
from fencelock import Client, Conflict, InvalidArgument, LockLost, LockTimeout, Unfenced
from scenario_drivers import DriverShop
from scenario_targets import Store
from support import HANG_TIMEOUT, wait_until

MYSQL = ["mariadb", "mysql"]
SERVERS = ["postgresql", "pgbouncer", *MYSQL]
each_server = pytest.mark.parametrize("kind", SERVERS)
each_postgresql = pytest.mark.parametrize("kind", ["postgresql", "pgbouncer"])
each_database = pytest.mark.parametrize("kind", [*SERVERS, "sqlite"])
HIGH = 9_000_000_000_000_000_000


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


@pytest.fixture
def store(kind: str, stores: Callable[[str], Store]) -> Store:
    store = stores(kind)
    store.run("DELETE FROM fencelock_fence")
    return store


@pytest.fixture
def engine(store: Store) -> Iterator[Engine]:
    options = {"prepare_threshold": None} if store.kind == "pgbouncer" else {}
    engine = create_engine(store.url, connect_args=options)
    yield engine
    engine.dispose()


class Adapter:
    """Makes fencelock check the snapshot, and rejects a second row, as some drivers do."""

    def __init__(self, engine: Engine) -> None:
        self.engine, self.dialect = engine, engine.dialect.name

    def transaction(self) -> Any:
        return self.engine.begin()

    def execute(self, connection: Connection, sql: str, values: Any) -> Any:
        sql = sql if self.dialect == "sqlite" else sql.replace("?", "%s")
        result = connection.exec_driver_sql(sql, tuple(values))
        return result.one_or_none() if result.returns_rows else None


def numbered(name: str, count: int) -> list[str]:
    return [f"{name}/{number:04}" for number in range(count)]


def tokens(engine: Engine) -> dict[str, int]:
    with engine.connect() as db:
        rows = db.execute(text("SELECT name, token FROM fencelock_fence"))
        return {key if isinstance(key, str) else key.decode(): token for key, token in rows}


@contextmanager
def recorded(engine: Engine) -> Iterator[list[str]]:
    statements: list[str] = []

    def record(_connection: Any, _cursor: Any, sql: str, *_: Any) -> None:
        statements.append(sql)

    event.listen(engine, "before_cursor_execute", record)
    yield statements
    event.remove(engine, "before_cursor_execute", record)


@each_database
def test_many_names_need_the_statements_of_one(client: Client, name: str, engine: Engine) -> None:
    def count(size: int) -> int:
        lock = client.lock_all(numbered(name, size))
        with recorded(engine) as statements, lock.transaction(Adapter(engine)):
            pass
        return len(statements)

    assert count(1) == count(3) == count(50) == count(256) > 0


@each_database
@pytest.mark.parametrize("is_adapter", [False, True])
def test_g11_each_name_gets_its_own_token(
    client: Client, name: str, engine: Engine, is_adapter: bool
) -> None:
    odd = ['"', "\\", '\\"', "a,b", "{a}", "NULL", " a ", "a", "A", "'", "?%s:x$1", "é\n😀"]
    names = [*odd, *(f"{'x' * 1023}{last}" for last in "ab"), *numbered(name, 600)]
    for _ in "inserted", "updated":
        transaction = client.lock_all(names).transaction(Adapter(engine) if is_adapter else engine)
        with transaction:
            expected = dict(transaction.lease.tokens)
        assert tokens(engine) == expected


@each_database
@pytest.mark.parametrize("stale", [0, 2, 4])
@pytest.mark.parametrize("has_check", [True, False])
def test_g11_one_stale_name_rejects_all(
    client: Client, name: str, store: Store, engine: Engine, stale: int, has_check: bool
) -> None:
    names = numbered(name, 5)
    with nullcontext() if has_check else store.without_check():
        store.run(f"INSERT INTO fencelock_fence (name, token) VALUES ('{names[stale]}', {HIGH})")
        for target in engine, Adapter(engine):
            with (
                client.lock_all(names).acquire() as lease,
                pytest.raises(LockLost),
                lease.transaction(target),
            ):
                pass
            with pytest.raises(Conflict, match=f'"{names[stale]}".* {HIGH}'):
                client.lock_all(names).transaction(target, timeout=0).__enter__()
        assert tokens(engine) == {names[stale]: HIGH}


@pytest.mark.parametrize("kind", MYSQL)
@pytest.mark.parametrize("count", [1, 3])
def test_g11_mysql_needs_neither_the_check_nor_strict_mode(
    client: Client, name: str, store: Store, count: int
) -> None:
    lax = create_engine(store.url, connect_args={"sql_mode": ""}, poolclass=NullPool)
    names = numbered(name, count)
    with store.without_check(), client.lock_all(names).acquire() as lease:
        store.run(f"INSERT INTO fencelock_fence (name, token) VALUES ('{names[-1]}', {HIGH})")
        with pytest.raises(LockLost), lease.transaction(lax):
            pass


@each_server
def test_g11_rows_are_locked_in_the_order_of_bytes(
    client: Client, kind: str, store: Store, engine: Engine
) -> None:
    """A holder that writes row by row relies on this order. ICU would sort ``B`` after ``a``."""
    if kind not in MYSQL:
        store.run('ALTER TABLE fencelock_fence ALTER name TYPE text COLLATE "und-x-icu"')
    names = ["é", "c", "a", "D", "B"]
    for key in names:
        store.run(f"INSERT INTO fencelock_fence (name, token) VALUES ('{key}', 1)")
    lock_row = "SELECT token FROM fencelock_fence WHERE name = '{}' FOR UPDATE NOWAIT".format

    def is_locked(key: str) -> bool:
        try:
            store.run(lock_row(key))
        except DBAPIError:
            return True
        return False

    def enter() -> None:
        with client.lock_all(names).transaction(engine, timeout=HANG_TIMEOUT):
            pass

    with ThreadPoolExecutor(1) as thread, engine.connect() as earlier:
        earlier.execute(text(lock_row("a")))
        entered = thread.submit(enter)
        wait_until(lambda: is_locked("B") and is_locked("D"))
        earlier.execute(text(lock_row("c")))
        earlier.execute(text(lock_row("é")))
        earlier.commit()
        entered.result()
    if kind not in MYSQL:
        store.run("ALTER TABLE fencelock_fence ALTER name TYPE text")


@each_server
def test_the_rows_of_other_names_stay_free(client: Client, engine: Engine) -> None:
    def enter(names: list[str], then: Callable[[], None] = lambda: None) -> None:
        with client.lock_all(names).transaction(engine, timeout=0):
            then()

    with ThreadPoolExecutor(1) as thread:
        for _ in "inserted", "updated":
            enter(["b", "d"], lambda: thread.submit(enter, ["a", "c", "e"]).result())


@each_server
@pytest.mark.slow
def test_a_frozen_holder_of_a_middle_name_is_named_and_evicted(
    client: Client, name: str, kind: str, engine: Engine
) -> None:
    names = numbered(name, 60)
    lock = client.lock_all(names)
    with lock.transaction(engine):
        pass

    def enter(**options: Any) -> None:
        with lock.transaction(engine, **options):
            pass

    with (
        ThreadPoolExecutor(1) as thread,
        pytest.raises(DBAPIError),
        client.lock_all(names[40:42]).transaction(engine) as frozen,
    ):
        query = "SELECT CONNECTION_ID()" if kind in MYSQL else "SELECT pg_backend_pid()"
        session = frozen.scalar(text(query))
        assert all([client.force_release(key) for key in names[40:42]])
        with pytest.raises(LockTimeout, match=f"database session {session}\\."):
            thread.submit(enter, timeout=0).result()
        thread.submit(enter, timeout=HANG_TIMEOUT, evict_stale=True).result()
        frozen.execute(text("SELECT 1"))


@each_postgresql
@pytest.mark.parametrize(("blocks", "size"), [(1, 5000), (40, 1), (3, 20)])
def test_a_transaction_holds_few_advisory_locks(
    client: Client, name: str, engine: Engine, blocks: int, size: int
) -> None:
    """PostgreSQL's lock table has room for 64 locks of each connection."""
    count = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
    with engine.connect() as db:
        for _ in "inserted", "updated":
            for block in range(blocks):
                with client.lock_all(numbered(f"{name}/{block}", size)).transaction(
                    db, commit=False
                ):
                    pass
            assert db.scalar(text(count)) == 35
            db.commit()


@each_postgresql
@pytest.mark.slow
@pytest.mark.parametrize("is_joined", [False, True])
def test_a_frozen_holder_of_many_names_is_evicted_and_its_neighbour_is_not(
    client: Client, name: str, engine: Engine, is_joined: bool
) -> None:
    names = numbered(name, 200)
    with client.lock_all(names).transaction(engine):
        pass

    def enter(keys: list[str], **options: Any) -> None:
        with engine.connect() as db:
            if is_joined:
                db.execute(text("SELECT 1"))
            with client.lock_all(keys).transaction(db, **options):
                assert db.scalar(text("SHOW lock_timeout")) == "0"

    with engine.connect() as neighbour, engine.connect() as frozen:
        if is_joined:
            frozen.execute(text("SELECT 1"))
        for db, keys in (neighbour, names[::2]), (frozen, names[1::2]):
            with client.lock_all(keys).transaction(db, commit=False):
                session = db.scalar(text("SELECT pg_backend_pid()"))
        for keys in [names[151]], ["a", names[151]]:
            with pytest.raises(LockTimeout, match=f"database session {session}\\."):
                enter(keys, timeout=0)
        enter([names[151]], timeout=HANG_TIMEOUT, evict_stale=True)
        with pytest.raises(DBAPIError):
            frozen.execute(text("SELECT 1"))
        neighbour.commit()


@each_postgresql
@pytest.mark.slow
def test_g11_a_new_row_of_a_large_transaction_blocks_and_ends_no_session(
    client: Client, name: str, engine: Engine
) -> None:
    names = numbered(name, 200)
    with engine.connect() as neighbour, engine.connect() as frozen:
        for db, keys in (neighbour, names[::2]), (frozen, names[1::2]):
            with client.lock_all(keys).transaction(db, commit=False):
                pass
        with pytest.raises(LockTimeout, match="still open in the database"):
            client.lock(names[151]).transaction(engine, timeout=2.5, evict_stale=True).__enter__()
        frozen.commit()
        neighbour.commit()
    assert sorted(tokens(engine)) == names


@pytest.mark.parametrize("kind", ["postgresql"])
def test_the_lookup_of_a_large_transaction_does_not_wait_for_the_table(
    client: Client, name: str, engine: Engine
) -> None:
    def enter() -> None:
        with client.lock(name).transaction(engine, timeout=0):
            pass

    with (
        ThreadPoolExecutor(1) as thread,
        client.lock_all(numbered(name, 20)).transaction(engine) as db,
    ):
        db.execute(text("LOCK TABLE fencelock_fence"))
        with pytest.raises(LockTimeout, match="locked the table"):
            thread.submit(enter).result(HANG_TIMEOUT)


@each_database
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_g11_a_commit_inside_fails_if_a_middle_name_has_a_newer_holder(
    client: Client, name: str, store: Store, engine: Engine, is_overtaken: bool
) -> None:
    names = numbered(name, 3)

    def commit_inside() -> None:
        with closing(engine.raw_connection()) as pooled:
            connection: Any = pooled.driver_connection
            with client.lock_all(names).transaction(connection):
                connection.commit()
                if is_overtaken:
                    client.force_release(names[1])
                    with ThreadPoolExecutor(1) as thread:
                        thread.submit(overtake).result()

    def overtake() -> None:
        with client.lock(names[1]).transaction(engine):
            pass

    if is_overtaken:
        with pytest.raises(Unfenced):
            commit_inside()
    else:
        commit_inside()
    assert sorted(tokens(engine)) == names


@pytest.mark.parametrize("kind", MYSQL)
@pytest.mark.parametrize("is_new", [False, True])
def test_g11_mysql_rejects_a_snapshot_that_is_older_than_a_middle_row(
    client: Client, name: str, store: Store, engine: Engine, is_new: bool
) -> None:
    names = numbered(name, 3)
    if not is_new:
        store.run(f"INSERT INTO fencelock_fence (name, token) VALUES ('{names[1]}', 1)")

    class ReadsEarly(Adapter):
        @contextmanager
        def transaction(self) -> Iterator[Connection]:
            with engine.begin() as db:
                db.execute(text("SELECT stock FROM product"))
                store.run(
                    f"INSERT INTO fencelock_fence (name, token) VALUES ('{names[1]}', 1) "
                    "ON DUPLICATE KEY UPDATE token = token + 1"
                )
                yield db

    with pytest.raises(InvalidArgument, match="snapshot"):
        client.lock_all(names).transaction(ReadsEarly(engine), timeout=0).__enter__()


@pytest.mark.parametrize("kind", MYSQL)
def test_mysql_can_reuse_the_prepared_statements_for_longer_names(
    client: Client, name: str, store: Store, engine: Engine
) -> None:
    connection = mysql.connector.connect(**DriverShop(store).address, raise_on_warnings=True)
    cursors: dict[str, tuple[str, Any]] = {}

    class Prepares:
        dialect = store.kind

        @contextmanager
        def transaction(self) -> Iterator[None]:
            yield
            connection.commit()

        def execute(self, _: None, sql: str, values: Any) -> Any:
            if sql not in cursors:
                cursors[sql] = sql, connection.cursor(prepared=bool(values))
            sql, cursor = cursors[sql]  # the cursor compares the text by identity
            cursor.execute(sql, tuple(values))
            return cursor.fetchall()[0] if cursor.description else None

    with closing(connection):
        for prefix in ["a", "a", "x" * 1000, "x" * 1000]:
            transaction = client.lock_all(numbered(prefix, 50)).transaction(Prepares())
            with transaction:
                expected = dict(transaction.lease.tokens)
            assert expected.items() <= tokens(engine).items()
