"""Several interpreters in one process, as with several applications under mod_wsgi."""

import pytest

from support import Program

pytest.importorskip("_testcapi", reason="this build of Python can't start a legacy subinterpreter")

IMPORT = """
import warnings
with warnings.catch_warnings(record=True) as seen:
    import fencelock
print(len(seen), *(f"{it.category.__name__}: {it.message}" for it in seen), flush=True)
"""

IN_SUBINTERPRETERS = """
import _testcapi, sys
for code in sys.argv[1:]:
    assert _testcapi.run_in_subinterp(code) == 0
"""


def test_each_further_interpreter_gets_a_warning_with_the_remedy() -> None:
    with Program(IN_SUBINTERPRETERS, IMPORT, IMPORT, IMPORT) as program:
        first, *further = program.end().splitlines()
    assert first == "0" and len(further) == 2
    for warnings in further:
        assert warnings.startswith("1 RuntimeWarning: another interpreter")
        assert "WSGIProcessGroup" in warnings and "single-interpreter" in warnings
