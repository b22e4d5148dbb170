"""Tests of Django transactions that exclude other holders until the commit."""

import subprocess
import sys
from pathlib import Path

import pytest

from databases import database
from support import HANG_TIMEOUT


@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "mariadb"])
def test_a_django_project(kind: str, tmp_path: Path) -> None:
    project = Path(__file__).with_name("django_shop.py")
    with database(kind, tmp_path) as url:
        command = [sys.executable, str(project), url.render_as_string()]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=3 * HANG_TIMEOUT)
    assert ended.returncode == 0, ended.stderr
