"""Writes the archives of dist.sh. The same files and the same commit give the same bytes.

usage: archive.py tar FOLDER OUT         packs a folder
       archive.py jar FOLDER OUT [JAR]   packs a folder, and all of JAR but its native libraries

SOURCE_DATE_EPOCH is the time of all entries, and EFFORT the level of compression.
"""

import gzip
import os
import sys
import tarfile
import time
import zipfile
from pathlib import Path

WHEN, EFFORT = int(os.environ["SOURCE_DATE_EPOCH"]), int(os.environ["EFFORT"])


def tar(folder: Path, out: Path) -> None:
    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "", "", WHEN
        return entry

    with (
        out.open("wb") as file,
        gzip.GzipFile("", "wb", EFFORT, file, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w|") as archive,
    ):
        archive.add(folder, folder.name, filter=anonymous)


def jar(folder: Path, out: Path, source: Path | None = None) -> None:
    with zipfile.ZipFile(out, "w") as new:
        if source:
            with zipfile.ZipFile(source) as old:
                for entry in old.infolist():
                    if not entry.filename.endswith((".so", ".dylib", ".dll")):
                        new.writestr(entry, old.read(entry))
        for file in sorted(file for file in folder.rglob("*") if file.is_file()):
            entry = zipfile.ZipInfo(file.relative_to(folder).as_posix(), time.gmtime(WHEN)[:6])
            entry.external_attr = 0o644 << 16
            new.writestr(entry, file.read_bytes(), zipfile.ZIP_DEFLATED, EFFORT)


paths = [Path(argument) for argument in sys.argv[2:]]
tar(*paths) if sys.argv[1] == "tar" else jar(*paths)
