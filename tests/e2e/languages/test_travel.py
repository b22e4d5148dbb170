"""A lease travels from Python to Java and back."""

import os
import subprocess
import uuid
from pathlib import Path

import fencelock
import pytest

HERE = Path(__file__).parent
JAR = HERE.parents[2] / "bindings/java/fencelock/target/fencelock-0.1.0.jar"


@pytest.mark.parametrize("backend", ["redis", "mongodb"])
def test_g12_java_resumes_a_lease_from_python_once(backend: str) -> None:
    url = os.environ[f"FENCELOCK_TEST_{backend.upper()}_URL"]
    name = f"größe/{uuid.uuid4()}"
    with fencelock.connect(url) as client, client.lock(name, ttl=600) as first:
        detached = first.detach()

    command = ["java", "-cp", str(JAR), str(HERE / "Resume.java"), url, detached]
    token, returned, duplicate = subprocess.check_output(command, text=True, timeout=240).split()
    assert duplicate == "LOST"

    with fencelock.connect(url) as client:
        assert client.lock(name).try_acquire() is None
        with client.resume(returned) as last:
            assert first.token < int(token) < last.token
        assert client.inspect(name).state == "free"
