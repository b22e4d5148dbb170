"""Installs packages of conda-forge for tools.sh, on a machine without conda.

usage: conda.py FOLDER PACKAGE...
"""

import asyncio
import os
import sys

import rattler


async def create(folder: str, *packages: str) -> None:
    machine = rattler.VirtualPackage.detect()
    records = await rattler.solve(["conda-forge"], packages, virtual_packages=machine)
    await rattler.install(records, folder, show_progress=False)


status = 0
try:
    asyncio.run(create(*sys.argv[1:]))
except Exception as error:
    print(error, file=sys.stderr)
    status = 1
# A normal exit can crash, because rattler's threads may still call the interpreter.
os._exit(status)
