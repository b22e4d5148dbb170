"""The manual stays short, and its first steps are easy to reach and work."""

import posixpath
import re
from pathlib import Path

import pages
import programs
import pytest
from migration import own_server

REDIS = "core/docs/backends/redis.md"


def words(text: str) -> int:
    """Counts as `wc -w` does, including code and tables."""
    return len(text.split())


def test_the_manual_has_at_most_18000_words() -> None:
    section = pages.text("core/docs/README.md").split("\n## The manual\n")[1].split("\n## ")[0]
    links = re.findall(r"\]\((.*?)\)", section)
    manual = [posixpath.normpath(f"core/docs/{link}") for link in links]
    sizes = {page: words(pages.text(page)) for page in manual}
    assert 12 <= len(sizes) <= 15, sizes
    assert sum(sizes.values()) <= 18_000, f"move rare cases to the reference: {sizes}"


@pytest.mark.parametrize(
    ("page", "heading"), [(REDIS, "Sentinel"), ("core/docs/operate.md", "A lock seems stuck")]
)
def test_the_readme_leads_to_the_answer_within_2500_words(page: str, heading: str) -> None:
    """The reader reads the whole README, and the page from its top to the end of the section."""
    readme = pages.text("README.md")
    assert f"({page}#{heading.lower().replace(' ', '-')})" in readme
    before, rest = pages.text(page).split(f"\n## {heading}\n")
    assert words(" ".join([readme, before, "##", heading, rest.split("\n## ")[0]])) < 2500


@pytest.mark.slow
def test_the_example_for_sentinel_takes_a_lock(tmp_path: Path) -> None:
    with own_server("redis", "sentinel") as (url, _):
        code = pages.code(REDIS, "python", "Sentinel")
        own = repr(f"{url}/0?fl.sentinel_password=sesame")
        code, replaced = re.subn(r'"redis-sentinel://.*?"', own, code)
        assert replaced == 1
        programs.run_page("python", code, tmp_path)
