"""The values in a decorator's name. Collections follow the rules of Spring's ``@Locked``."""

import array
import asyncio
import collections
import dataclasses
import datetime
import enum
import itertools
import types
from collections.abc import Iterator
from typing import Any
from unittest.mock import MagicMock

import pydantic
import pytest
from werkzeug.local import LocalProxy

import fencelock
from fencelock import Client, InvalidArgument, LockTimeout

Month = collections.namedtuple("Month", "year month")
Region = enum.Enum("Region", {"EU": "eu"}, type=str)
Size = enum.Enum("Size", {"SMALL": 1})
Right = enum.Flag("Right", ["READ", "WRITE"])


class Order(dict[str, int]):
    def __str__(self) -> str:
        return f"order-{self['id']}"


class Query:
    """Has items and no text of its own, like Django's ``QuerySet``."""

    def __iter__(self) -> Iterator[int]:
        return iter([1, 2])

    def __len__(self) -> int:
        return 2


@dataclasses.dataclass
class Cart:
    id: int


class Model(pydantic.BaseModel):
    """Inherits a ``__str__`` that shows all fields."""

    id: int


@dataclasses.dataclass(frozen=True)
class Key:
    id: int


@pytest.fixture
def local() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


def held(client: Client) -> list[str]:
    return sorted(info.name for info in client.list())


def names(client: Client, template: str, value: object) -> list[str]:
    return client.lock(template)(lambda value: held(client))(value)


@pytest.mark.parametrize(
    "ids",
    [
        *([2, 1, 2], {1, 2}, frozenset({1, 2}), range(1, 3), [[1], [], [{2}]]),
        *({1: 0, 2: 0}.keys(), {"a": 1, "b": 2}.values()),
        *(collections.deque([1, 2]), array.array("i", [1, 2])),
    ],
    ids=str,
)
def test_g1_a_collection_locks_each_item(local: Client, ids: object) -> None:
    assert names(local, "product/{value}", ids) == ["product/1", "product/2"]
    assert names(local, "{value:02}/stock", ids) == ["01/stock", "02/stock"]


def test_g1_each_decorator_waits_for_the_holder_of_one_item(local: Client) -> None:
    def sell(ids: list[int]) -> list[str]:
        return held(local)

    async def sell_async(ids: list[int]) -> list[str]:
        return held(local)

    lock = local.lock("product/{ids}", timeout=0)
    calls: list[Any] = [
        lock(sell),
        lock.transaction(MagicMock())(sell),
        lambda ids: asyncio.run(lock(sell_async)(ids)),
        lambda ids: lock(lambda *ids: held(local))(*ids),
    ]
    for call in calls:
        with local.lock("product/2"), pytest.raises(LockTimeout):
            call([1, 2])
        assert call([1, 2]) == ["product/1", "product/2"]
    with local.lock("product/2"):
        assert lock.skip_if_locked(sell)([1, 2]) is None


def test_g1_empty_collections_must_leave_a_name(local: Client) -> None:
    both = local.lock_all(["a/{a}", "b/{b}"])(lambda a, b: held(local))
    assert both([1, 2], {3}) == ["a/1", "a/2", "b/3"]
    assert both([], 3) == ["b/3"]
    with pytest.raises(InvalidArgument, match="would run without a lock"):
        both([], [[]])


def test_g1_a_name_has_only_one_collection(local: Client) -> None:
    stock = local.lock("{shops}/{ids}")(lambda shops, ids: held(local))
    assert stock("eu", [1, 2]) == ["eu/1", "eu/2"]
    with pytest.raises(InvalidArgument, match="only one collection"):
        stock(["eu"], [1, 2])


def test_g1_a_reentrant_lock_rejects_a_collection(local: Client) -> None:
    with pytest.raises(InvalidArgument, match=r"Use `client\.lock`"):
        local.rlock("product/{ids}")(lambda ids: pytest.fail("it ran"))([1, 2])


@pytest.mark.parametrize(
    "value", [(1, 2), [(1, 2)], {1: 2}, {1: 2}.items(), itertools.repeat(1, 2), Query()]
)
def test_g1_a_value_that_is_neither_one_key_nor_a_list_is_rejected(
    local: Client, value: object
) -> None:
    with pytest.raises(InvalidArgument, match="To lock each item, pass a list"):
        names(local, "{value}", value)


@pytest.mark.parametrize("field", ["{value!s}", "{value!r}"])
@pytest.mark.parametrize(
    "value", [{"eu"}, frozenset(), {"a": 1}, {"a": 1}.keys(), {"a": 1}.values(), [(1, {"eu"})]]
)
def test_g1_the_text_of_a_set_or_dict_is_no_name(local: Client, field: str, value: object) -> None:
    with pytest.raises(InvalidArgument, match="order of a set or dict"):
        names(local, field, value)


def test_single_values_keep_their_text(local: Client) -> None:
    for value in "ab", b"ab", None, Month(2026, 1), Order(id=7), collections.UserString("ab"):
        assert names(local, "{value}", value) == [str(value)]
    assert names(local, "{value!s}", (1, 2)) == ["(1, 2)"]
    assert names(local, "{value[0]}", (1, 2)) == ["1"]


def test_pythons_own_named_tuples_keep_their_text(local: Client) -> None:
    day = datetime.date(2026, 1, 1)
    for value in day.isocalendar(), day.timetuple():
        assert names(local, "{value}", value) == [str(value)]


def test_a_proxy_counts_as_the_value_behind_it(local: Client) -> None:
    assert names(local, "{value}", LocalProxy(lambda: datetime.date(2026, 1, 1))) == ["2026-01-01"]
    assert names(local, "{value}", LocalProxy(lambda: [1, 2])) == ["1", "2"]


def test_g1_a_binary_key_of_psycopg2_is_no_list_of_bytes(local: Client) -> None:
    with pytest.raises(InvalidArgument, match="memoryview"):
        names(local, "{value}", memoryview(b"ab"))


def test_g1_an_enum_locks_its_value(local: Client) -> None:
    values = {Region.EU: "eu", Size.SMALL: "1", Right.READ | Right.WRITE: "3"}
    for member, value in values.items():
        assert names(local, "{value}", member) == names(local, "{value}", [member]) == [value]
    assert names(local, "{value:03}", Size.SMALL) == ["001"]
    assert names(local, "{value.name}", Region.EU) == ["EU"]


def test_a_deployment_can_lock_the_whole_text_next_to_the_new_names(local: Client) -> None:
    both = local.lock_all(["{value!s}", "{value}"])(lambda value: held(local))
    assert both([1, 2]) == ["1", "2", "[1, 2]"]
    assert both(Region.EU) == ["Region.EU", "eu"]
    assert both(7) == ["7"]


@pytest.mark.parametrize("value", [Cart(7), Model(id=7), types.SimpleNamespace(id=7)], ids=repr)
def test_g1_a_value_that_can_change_is_no_name(local: Client, value: object) -> None:
    for field, given in [
        *(("{value}", it) for it in (value, [value], Month(value, 1), LocalProxy(lambda: value))),
        *(("{value!s}", it) for it in (value, (1, value))),
        ("{value!r}", value),
    ]:
        with pytest.raises(InvalidArgument, match=r"can change.*\{order\.id\}"):
            names(local, field, given)
    assert names(local, "{value.id}", value) == ["7"]


def test_a_frozen_value_and_known_containers_keep_their_text(local: Client) -> None:
    for value in Key(7), bytearray(b"a"), Month([1], Key(7)):
        assert names(local, "{value}", value) == [str(value)]


@pytest.mark.parametrize("template", ["order/{id}", "order/{{id}}"])
def test_g1_a_lock_object_is_either_a_template_or_a_plain_name(
    local: Client, template: str
) -> None:
    def enter(manager: Any) -> None:
        with manager:
            pass

    decorators: list[Any] = [
        lambda lock: lock(lambda id: None),
        lambda lock: lock.skip_if_locked(lambda id: None),
        lambda lock: lock.transaction(MagicMock())(lambda id: None),
    ]
    plain_uses: list[Any] = [
        enter,
        lambda lock: enter(lock.transaction(MagicMock())),
        lambda lock: lock.try_acquire().release(),
        lambda lock: asyncio.run(lock.acquire_async()).release(),
        lambda lock: lock.locked(),
        lambda lock: asyncio.run(lock.locked_async()),
    ]
    for uses in itertools.product(decorators, plain_uses):
        for first, second in uses, uses[::-1]:
            lock, without_braces = local.lock(template), local.lock("order")
            first(lock)
            with pytest.raises(InvalidArgument, match="f-string"):
                second(lock)
            first(lock)
            first(without_braces)
            second(without_braces)
