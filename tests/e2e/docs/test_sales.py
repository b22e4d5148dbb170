"""The pages' sales in Python lose no update, next to their old code or under double clicks.

A sale reads the stock from PostgreSQL and writes it back. Its commit is slow, so that a second
holder, or a release before the commit, loses an update. The last tests run one sale at a time,
and fail if a first example lacks one of its safety lines.
"""

import re
import socket
import sys
import threading
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import fencelock
import httpx
import pages
import programs
import psycopg
import pytest
import recipes
import redis_lock
from migration import MIGRATE, REDIS_PY, own_server
from recipes import replaced
from redis import Redis
from services import Service, wait_until

pytestmark = pytest.mark.slow

SET_NX = "From `SET NX`"
DJANGO_REDIS = recipes.example("python/migrate/django_redis_view.py")
STOCK = 100_000
TABLES = f"""
CREATE TABLE users AS SELECT 1 AS id, 0 AS visits;
CREATE TABLE products AS SELECT 1 AS id, {STOCK} AS stock;
CREATE TABLE orders (id serial, user_id int);
CREATE TABLE sales (id text PRIMARY KEY);
CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_sleep(0.03); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON products INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION pause();
"""

SQLALCHEMY = """
from sqlalchemy import create_engine, text

engine = create_engine(DATABASE.replace("://", "+psycopg://"))

def sell_one_unit(connection, product_id):
    stock = connection.scalar(text(f"SELECT stock FROM products WHERE id = {product_id}"))
    connection.execute(text(f"UPDATE products SET stock = {stock - 1} WHERE id = {product_id}"))
"""
DJANGO = """
import django, psycopg
from django.conf import settings

login = {key.upper(): value for key, value in psycopg.conninfo.conninfo_to_dict(DATABASE).items()}
login |= {"NAME": login.pop("DBNAME"), "ENGINE": "django.db.backends.postgresql"}
cache = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "redis://127.0.0.1/0"}
settings.configure(
    DATABASES={"default": login | {"ATOMIC_REQUESTS": True}},
    CACHES={"default": cache | {"KEY_PREFIX": "shop"}},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
)
django.setup()

from django.db import models
from django.urls import path

class Product(models.Model):
    stock = models.IntegerField()

    class Meta:
        app_label, db_table = "service", "products"

class Order(models.Model):
    id = models.CharField(primary_key=True)

    class Meta:
        app_label, db_table = "service", "sales"
"""
# The login has loaded the product, and the session keeps it. The pool is smaller than a crowd.
FASTAPI = """
from fastapi_service import *

engine = create_async_engine(DATABASE.replace("://", "+psycopg://"), pool_size=2, max_overflow=0)

async def get_session():
    async with AsyncSession(engine, expire_on_commit=EXPIRES) as session:
        yield session

async def current_user(session: Annotated[AsyncSession, Depends(get_session)]):
    session.info["seen"] = await session.get_one(Product, 1)
    return await session.get_one(User, 1)
"""


class Shop:
    def __init__(self, url: str) -> None:
        self.url = url
        self.setting = f"DATABASE = {url!r}"

    def sold(self) -> int:
        with psycopg.connect(self.url) as database:
            ((stock,),) = database.execute("SELECT stock FROM products")
        return STOCK - int(stock)

    @contextmanager
    def stalled(self) -> Iterator[Callable[[], bool]]:
        """Makes each sale hang at its write, and yields a function that tells if a sale hangs."""
        waiting = "SELECT FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))"
        with psycopg.connect(self.url) as database:
            database.execute("SELECT FROM products FOR UPDATE")
            yield lambda: database.execute(waiting).rowcount > 0


@pytest.fixture
def shop() -> Iterator[Shop]:
    url, name = programs.server("postgresql"), f"shop_{uuid.uuid4().hex}"
    with psycopg.connect(url, autocommit=True) as server:
        server.execute(f"CREATE DATABASE {name}")
        shop = Shop(f"{url.rpartition('/')[0]}/{name}")
        with psycopg.connect(shop.url) as database:
            database.execute(TABLES)
        yield shop
        server.execute(f"DROP DATABASE {name} WITH (FORCE)")


# The pause leaves the key free at times, or the old instance would starve.
BUYERS = """
import concurrent.futures, random, time
from steps import may_end, report

def keep_buying(_):
    while not may_end():
        if buy(1) in (True, 201):
            report(__file__[-6:-3])
        time.sleep(random.uniform(0, 0.2))

with concurrent.futures.ThreadPoolExecutor(2) as pool:
    list(pool.map(keep_buying, range(2)))
"""
OLD_REDIS_PY = """
import redis

server = redis.Redis.from_url("redis://127.0.0.1/0")

def buy(product_id):
    try:
        with server.lock(f"lock:product/{product_id}", timeout=60, blocking_timeout=5):
            with engine.begin() as connection:
                sell_one_unit(connection, product_id)
    except redis.exceptions.LockError:
        return False
    return True
"""
OLD_SET_NX = """
import redis, uuid

server = redis.Redis.from_url("redis://127.0.0.1/0")
RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end"

def buy(product_id):
    key, owner = f"lock:product/{product_id}", uuid.uuid4().hex
    if not server.set(key, owner, nx=True, ex=60):
        return False
    try:
        with engine.begin() as connection:
            sell_one_unit(connection, product_id)
    finally:
        server.eval(RELEASE, 1, key, owner)
    return True
"""
OLD_VIEW = """
from django.core.cache import cache
from django.db import transaction
from django.http import HttpResponse

@transaction.non_atomic_requests
def buy(request, pk):
    with cache.lock(f"product/{pk}", timeout=60, blocking_timeout=5), transaction.atomic():
        product = Product.objects.get(pk=pk)
        product.stock -= 1
        product.save()
    return HttpResponse(status=201)
"""
AS_FUNCTION = """
from django.test import Client

urlpatterns = [path("<int:pk>", buy)]
buy = lambda pk: Client().post(f"/{pk}").status_code
"""


def before_and_after(old_lock: str) -> tuple[str, str]:
    """Returns the old and the new sale, for redis-py's lock or a SET NX that only tries once."""
    before, after = OLD_REDIS_PY, pages.code(MIGRATE, "python", SET_NX)
    if old_lock == SET_NX:
        before, after = OLD_SET_NX, replaced(after, "timeout=5", "timeout=0")
    return SQLALCHEMY + before, SQLALCHEMY + after


def lost_in_rollout(service: Service, shop: Shop, old: str, new: str) -> int:
    """Returns the lost updates of an old and a new instance, which sell until both have sold 20."""
    with own_server("redis") as (url, _):
        for name, code in ("old", old), ("new", new):
            code = replaced(code, "redis://127.0.0.1/0", url)
            service.write(f"{name}.py", shop.setting, code, BUYERS)
        instances = [service.python(name) for name in ("old.py", "new.py")]
        service.wait_for("old", 20)
        service.wait_for("new", 20)
        service.proceed()
        assert [instance.wait(programs.LIMIT) for instance in instances] == [0, 0]
    return len(service.reports()) - shop.sold()


@pytest.mark.parametrize("old_lock", [REDIS_PY, SET_NX])
@pytest.mark.parametrize("removed", ["", ' prefix="",'], ids=["as printed", "without the prefix"])
def test_g1_only_the_old_key_keeps_a_rollout_from_losing_updates(
    service: Service, shop: Shop, old_lock: str, removed: str
) -> None:
    before, after = before_and_after(old_lock)
    lost = lost_in_rollout(service, shop, before, replaced(after, removed, ""))
    assert bool(lost) == bool(removed)


@pytest.mark.parametrize("removed", ["", "cache.make_key"], ids=["as printed", "without make_key"])
def test_g1_only_the_old_key_keeps_a_django_view_from_losing_updates(
    service: Service, shop: Shop, removed: str
) -> None:
    after = replaced(DJANGO_REDIS, removed, "")
    old, new = (DJANGO + view + AS_FUNCTION for view in (OLD_VIEW, after))
    assert bool(lost_in_rollout(service, shop, old, new)) == bool(removed)


def test_the_django_cache_of_python_redis_lock_has_other_keys(service: Service) -> None:
    two_holders = """
import fencelock
from django.core.cache import cache

client = fencelock.connect("redis://127.0.0.1/0", prefix="")
with cache.lock("import", expire=60), client.lock(cache.make_key("import"), timeout=0):
    pass
"""
    code = replaced(DJANGO, "django_redis.cache", "redis_lock.django_cache") + two_holders
    with own_server("redis") as (url, _):
        database = Shop(programs.server("postgresql")).setting
        service.write("page.py", database, code.replace("redis://127.0.0.1/0", url))
        assert service.python("page.py").wait(programs.LIMIT) == 0


def test_a_waiter_of_python_redis_lock_sleeps_through_a_release() -> None:
    with (
        own_server("redis") as (url, _),
        Redis.from_url(url, socket_timeout=None) as server,
        fencelock.connect(url, prefix="") as client,
    ):
        waiter = threading.Thread(target=redis_lock.Lock(server, "import", expire=600).acquire)
        with client.lock("lock:import"):
            waiter.start()
            wait_until(lambda: server.info("clients")["blocked_clients"])
        waiter.join(2)
        was_asleep = waiter.is_alive()
        server.lpush("lock-signal:import", 1)  # as its own release does
        waiter.join()
        assert was_asleep


def click(service: Service, server: str, *parts: str, paths: list[list[str]]) -> Counter[int]:
    """Starts one process, sends each group of requests at once, and counts their statuses."""
    service.write("page.py", *(part.replace("timeout=5", "timeout=50") for part in parts))
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    service.serve(sys.executable, "-m", *server.format(port=port).split(), "page:app")

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_until(listens)
    # A server closes its connection after an error, so each request gets a new one.
    options = {"Connection": "close"}
    with (
        httpx.Client(headers=options, timeout=programs.LIMIT, trust_env=False) as browser,
        ThreadPoolExecutor(20) as pool,
    ):
        urls = ([f"http://127.0.0.1:{port}{path}" for path in group] for group in paths)
        return Counter(
            reply.status_code for group in urls for reply in pool.map(browser.post, group)
        )


def click_fastapi(service: Service, shop: Shop, code: str, expires: bool) -> Counter[int]:
    paths = [["/products/1/orders"] * count for count in [2] * 10 + [20]]
    own = f"{shop.setting}\nEXPIRES = {expires}\n{FASTAPI}"
    return click(service, "uvicorn --port={port}", own, code, paths=paths)


@pytest.mark.parametrize("expires", [True, False], ids=["expire_on_commit", "objects stay"])
def test_g1_the_fastapi_recipe_survives_double_clicks(
    service: Service, shop: Shop, expires: bool
) -> None:
    assert click_fastapi(service, shop, recipes.fastapi(fenced=False), expires) == {201: 40}
    assert shop.sold() == 40


@pytest.mark.parametrize(
    ("right", "wrong"),
    [("lock, session.begin()", "session.begin(), lock"), (", populate_existing=True", "")],
    ids=["late commit", "early read"],
)
def test_the_fastapi_recipe_loses_updates_with_a_mistake_that_its_page_names(
    service: Service, shop: Shop, right: str, wrong: str
) -> None:
    code = replaced(recipes.fastapi(fenced=False), right, wrong)
    assert click_fastapi(service, shop, code, expires=False)[201] > shop.sold()


def click_django(service: Service, shop: Shop, code: str, orders: str = "ab") -> Counter[int]:
    urls = """
from django.core.wsgi import get_wsgi_application

urlpatterns = [path("<int:pk>/<order_id>", buy)]
app = get_wsgi_application()
"""
    paths = [[f"/1/{order}{pair}" for order in orders] for pair in range(20)]
    server = "gunicorn --threads=4 --no-control-socket --bind=127.0.0.1:{port}"
    return click(service, server, shop.setting, DJANGO, code, urls, paths=paths)


@pytest.mark.parametrize(("orders", "sold"), [("ab", 40), ("aa", 20)])
def test_g1_the_django_recipe_survives_double_clicks_under_atomic_requests(
    service: Service, shop: Shop, orders: str, sold: int
) -> None:
    assert click_django(service, shop, recipes.django(fenced=False), orders) == {201: 40}
    assert shop.sold() == sold


def test_g1_a_class_based_view_survives_double_clicks(service: Service, shop: Shop) -> None:
    (decorator,) = re.findall(r"`(@method_decorator.*?)`", recipes.django(fenced=False))
    view = f"""
from django.utils.decorators import method_decorator
from django.views import View

{decorator}
class Buy(View):
    post = staticmethod(buy)

buy = Buy.as_view()
"""
    assert click_django(service, shop, recipes.django(fenced=False) + view) == {201: 40}
    assert shop.sold() == 40


@pytest.mark.parametrize("is_durable", [True, False])
def test_inside_atomic_requests_only_durable_keeps_the_django_recipe_from_losing_updates(
    service: Service, shop: Shop, is_durable: bool
) -> None:
    code = replaced(recipes.django(fenced=False), "@transaction.non_atomic_requests", "")
    statuses = click_django(service, shop, replaced(code, "durable=True", f"durable={is_durable}"))
    if is_durable:
        assert (statuses, shop.sold()) == ({500: 40}, 0)
    else:
        assert statuses[201] > shop.sold()


BUY_ONCE = """
import time
from steps import report

start = time.monotonic()
try:
    outcome = buy(1)
except Exception as error:
    outcome = type(error).__name__
report(f"{outcome} {time.monotonic() - start}")
"""


class Example:
    """A first example, with its own Redis. Its old lock had the key `key` and an expiry of 60 s."""

    def __init__(self, name: str, service: Service, shop: Shop, url: str) -> None:
        self.service, self.shop, self.url = service, shop, url
        self.redis = Redis.from_url(url)
        if name == "Django":
            self.code = DJANGO + DJANGO_REDIS + AS_FUNCTION
            self.key = "shop:1:product/1"
        else:
            _, self.code = before_and_after(name)
            self.key = "lock:product/1"

    def buy(self) -> None:
        """Starts one sale in a new process."""
        code = replaced(self.code, "redis://127.0.0.1/0", self.url)
        self.service.write("page.py", self.shop.setting, code, BUY_ONCE)
        self.service.python("page.py")

    def outcome(self) -> str:
        """Waits for the sale's result, or for the name of its exception."""
        wait_until(self.service.reports)
        return self.service.reports()[0][0]

    def duration(self) -> float:
        return float(self.service.reports()[0][1])


@pytest.fixture(params=[REDIS_PY, SET_NX, "Django"])
def example(request: pytest.FixtureRequest, service: Service, shop: Shop) -> Iterator[Example]:
    with own_server("redis") as (url, _):
        example = Example(request.param, service, shop, url)
        with example.redis:
            yield example


def test_g1_a_first_example_keeps_its_key_for_the_old_expiry(example: Example) -> None:
    with example.shop.stalled() as hangs:
        example.buy()
        wait_until(hangs)
        assert example.redis.ttl(example.key) == pytest.approx(60, abs=10)
    assert example.outcome() in ("True", "201")
    assert (example.shop.sold(), example.redis.exists(example.key)) == (1, 0)


def test_a_first_example_frees_the_lock_of_a_hanging_sale_and_reports_the_loss(
    example: Example,
) -> None:
    example.code = re.sub(r"max_hold=\d+", "max_hold=3", example.code)
    with example.shop.stalled() as hangs:
        example.buy()
        wait_until(hangs)
        wait_until(lambda: not example.redis.exists(example.key), limit=15)
    # The sale is stored, so the caller must not get the reply for a busy lock.
    assert (example.outcome(), example.shop.sold()) == ("LockLost", 1)


@pytest.mark.parametrize(
    ("example", "old_wait", "busy"),
    [(REDIS_PY, 5, "False"), (SET_NX, 0, "False"), ("Django", 5, "503")],
    indirect=["example"],
)
def test_a_first_example_gives_up_on_a_busy_lock_when_the_old_code_did(
    example: Example, old_wait: int, busy: str
) -> None:
    with example.redis.lock(example.key):
        example.buy()
        assert example.outcome() == busy
    assert old_wait <= example.duration() < old_wait + 4
    assert example.shop.sold() == 0


@pytest.mark.parametrize("example", ["Django"], indirect=True)
def test_the_django_view_answers_503_if_redis_is_down(example: Example) -> None:
    example.redis.shutdown(nosave=True)
    example.buy()
    assert (example.outcome(), example.shop.sold()) == ("503", 0)


@pytest.mark.parametrize("example", ["Django"], indirect=True)
def test_inside_atomic_requests_the_django_view_fails_instead_of_committing_late(
    example: Example,
) -> None:
    example.code = replaced(example.code, "@transaction.non_atomic_requests", "")
    example.buy()
    assert (example.outcome(), example.shop.sold()) == ("RuntimeError", 0)
