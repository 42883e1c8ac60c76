"""Checks that every subcommand in the programs' help has a row, or a reason for having none."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from rows import AXES, NOT_TIMED, Row
from world import parse


def discover(binaries: Path, words: list[str]) -> Iterator[str]:
    command = [str(binaries / words[0]), *words[1:], "--help"]
    text = subprocess.check_output(command, text=True)
    if not re.search(r"^Usage: .*[<\[]COMMAND[>\]]", text, re.MULTILINE):
        yield " ".join(words)
        return
    # Options start with a dash, and arguments with a bracket.
    names = re.findall(r"^  ([a-z][a-z0-9-]*)(?:  |$)", text.partition("Usage:")[2], re.MULTILINE)
    if not names:
        raise ValueError(f"found no subcommands in the help of {' '.join(words)}")
    for name in names:
        if name != "help":
            yield from discover(binaries, [*words, name])


def errors(binaries: Path) -> list[str]:
    # Both programs run the same code for `member`.
    found = {
        name.replace("hub member ", "holdfast member ")
        for program in ("hub", "holdfast")
        for name in discover(binaries, [program])
    }
    rows = [step for axis in AXES for step in axis.steps if isinstance(step, Row)]
    commands = [" ".join(parse(row.command)[1]) + " " for row in rows]
    timed = {name for name in found if any(line.startswith(f"{name} ") for line in commands)}
    excused = {name for names in NOT_TIMED.values() for name in names}
    print(f"{len(found)} subcommands: {len(timed)} have a row, and {len(excused)} a reason")
    return [
        *(f"{name}: add a row or a reason to rows.py" for name in sorted(found - timed - excused)),
        *(f"{name}: remove it from NOT_TIMED" for name in sorted(excused - (found - timed))),
    ]
