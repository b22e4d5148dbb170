"""The recipes for FastAPI and Django, with the plain lock or after their second step."""

import re

import pages
import pytest

PAGE = "core/docs/frameworks.md"

plain_and_fenced = pytest.mark.parametrize("fenced", [False, True], ids=["plain", "fenced"])


def replaced(code: str, old: str, new: str) -> str:
    assert old in code, f"the page no longer has {old}"
    return code.replace(old, new)


def fastapi(fenced: bool) -> str:
    code = pages.code(PAGE, "python", "FastAPI")
    (endpoint,) = re.findall(r"(?s)@app\.post.*?\n\n\n", code)
    with_fence = pages.code(PAGE, "python", "FastAPI with the fence")
    return code.replace(endpoint, with_fence) if fenced else code


def django(fenced: bool) -> str:
    """The second step defines `sell` again, which replaces the first."""
    with_fence = pages.code(PAGE, "python", "Django with the fence")
    return pages.code(PAGE, "python", "Django") + with_fence * fenced
