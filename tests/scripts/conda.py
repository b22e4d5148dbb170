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


asyncio.run(create(*sys.argv[1:]))
# A normal exit can crash, because rattler's threads may still call the interpreter.
os._exit(0)
