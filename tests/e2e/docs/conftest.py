from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from services import Service


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with closing(Service(tmp_path)) as service:
        yield service
