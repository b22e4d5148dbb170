#!/usr/bin/env python3
"""Draws `top.svg`: `fencelock top` over the locks of a made-up shop. `make pictures` runs it."""

import contextlib
import io
import os
import pty
import struct
import subprocess
import tempfile
import termios
import threading
import time
from fcntl import ioctl
from itertools import groupby
from pathlib import Path

import fencelock
import pyte
from rich.console import Console
from rich.text import Text

ROOT = Path(__file__).parents[2]
COMMAND = ROOT / "target" / "test-install" / "bin" / "fencelock"
WIDTH, HEIGHT = 108, 9
# The holder and the queue of each lock, in order.
SHOP = {
    "product/123": ["orders-7f9c 41 java", "orders-b01d 40 java", "stock-3e 1 python"],
    "nightly/report": ["cron-2 9120 shell"],
    "product/77": ["web-9d 17 node", "stock-3e 1 python"],
}


def screen(url: str) -> pyte.Screen:
    """Returns the picture of the terminal after a while."""
    shown = pyte.Screen(WIDTH, HEIGHT)
    stream = pyte.ByteStream(shown)
    ours, theirs = pty.openpty()
    ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", HEIGHT, WIDTH, 0, 0))
    command = [str(COMMAND), "--url", url, "top"]
    top = subprocess.Popen(command, stdin=theirs, stdout=theirs, env=os.environ | {"TERM": "xterm"})
    end = time.monotonic() + 2.5
    while time.monotonic() < end:
        stream.feed(os.read(ours, 65536))
    os.write(ours, b"q")
    top.wait()
    return shown


def style_of(cell: pyte.screens.Char) -> str:
    return "bold" if cell.bold else "underline" if cell.underscore else ""


def draw(shown: pyte.Screen) -> None:
    console = Console(record=True, width=WIDTH, file=io.StringIO())
    for row in range(HEIGHT):
        line = Text()
        cells = [shown.buffer[row][column] for column in range(WIDTH)]
        for style, run in groupby(cells, style_of):
            line.append("".join(cell.data for cell in run), style)
        line.rstrip()
        console.print(line)
    console.save_svg(str(ROOT / "core" / "docs" / "top.svg"), title="fencelock top")


def hold(lock: fencelock.Lock) -> None:
    with contextlib.suppress(fencelock.Closed, fencelock.LockLost), lock as lease:
        lease.lost.wait()


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        client = fencelock.connect(f"file://{folder}/locks")
        stack.callback(client.close, force=True)
        for name, people in SHOP.items():
            for person in people:
                host, pid, language = person.split()
                lock = client.lock(name, metadata=f"host={host} pid={pid} lang={language}")

                threading.Thread(target=hold, args=[lock]).start()
                time.sleep(1.3)
        draw(screen(f"file://{folder}/locks"))


if __name__ == "__main__":
    main()
