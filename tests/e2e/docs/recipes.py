"""The code of the recipes. Those for FastAPI and Django come with or without the fence."""

import re

import pages
import pytest

PAGE = "core/docs/frameworks.md"
LEADERS = {"python": "python/jobs/leader.py", "js": "node/jobs/leader.mjs"}

plain_and_fenced = pytest.mark.parametrize("fenced", [False, True], ids=["plain", "fenced"])


def example(file: str) -> str:
    """Returns a file of examples/, without the imports of code that the test puts in front."""
    own = r"(?m)^(from (yours|celery_task) import .*|import .* from './yours.mjs')\n"
    return re.sub(own, "", pages.text(f"examples/{file}"))


def replaced(code: str, old: str, new: str) -> str:
    assert old in code, f"the recipe no longer has {old}"
    return code.replace(old, new)


def offered(start: str) -> str:
    """Returns the line of code that the page's prose offers, and that begins so."""
    (line,) = re.findall(rf"`({re.escape(start)}[^`]*)`", pages.prose(PAGE))
    return str(line)


def fastapi(fenced: bool) -> str:
    code = pages.code(PAGE, "python", "FastAPI")
    if not fenced:
        return code
    code = replaced(code, "async with lock, session.begin():", offered("async with lock.trans"))
    # The page says that the block reloads the session's objects, so the endpoint relies on that.
    code = replaced(code, ", populate_existing=True", "")
    return replaced(replaced(code, "    user_id = user.id\n", ""), "=user_id", "=user.id")


def django(fenced: bool) -> str:
    code = example("python/frameworks/django_sale.py")
    if not fenced:
        return code
    code = replaced(code, "with lock, transaction.atomic(durable=True):", offered("with atomic("))
    return f"{offered('from fencelock.django')}\n{code}"
