"""The example for Sentinel works on a deployment that demands logins."""

import re
from pathlib import Path

import pages
import programs
import pytest
from migration import own_server

REDIS = "core/docs/backends/redis.md"


@pytest.mark.slow
def test_the_example_for_sentinel_takes_a_lock(tmp_path: Path) -> None:
    with own_server("redis", "sentinel") as (url, _):
        code = pages.code(REDIS, "python", "Sentinel")
        own = repr(f"{url}/0?fl.sentinel_password=sesame")
        code, replaced = re.subn(r'"redis-sentinel://.*?"', own, code)
        assert replaced == 1
        programs.run_page("python", code, tmp_path)
