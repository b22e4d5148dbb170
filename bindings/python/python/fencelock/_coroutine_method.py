"""Marks methods that return a coroutine, also before ``inspect`` could, in Python 3.12."""

import functools
import inspect
import sys
from collections.abc import Callable, Coroutine
from types import FunctionType, MethodType
from typing import Any, TypeVar, cast

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])


def returns_coroutine(method: Method) -> Method:
    """Marks a plain ``def`` as a coroutine function, so that frameworks and mocks await it."""
    if sys.version_info >= (3, 12):
        return inspect.markcoroutinefunction(method)
    return cast(Method, CoroutineMethod(method))


class CoroutineMethod:
    """A proxy of a method that returns a coroutine, which ``inspect`` takes for ``async def``.

    Up to Python 3.11, ``inspect`` only reads the flags of a function's code. Without that flag, a
    library such as tenacity doesn't await the call, so its caller would continue without the lock.
    """

    # `inspect` before 3.10.6 and `mock.create_autospec` only accept a function.
    __class__ = FunctionType  # type: ignore[assignment]

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method, code = method, method.__code__
        self.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
        functools.update_wrapper(self, method)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def __get__(self, instance: object, _: type | None = None) -> Callable[..., Any]:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._method(*args, **kwargs)
