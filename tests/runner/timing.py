"""Measures the time of a step, and the CPU time of each test."""

import json
import os
import re
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager


def minutes(seconds: float) -> str:
    return "{}m{:02}s".format(*divmod(round(seconds), 60))


def cpu_seconds() -> float:
    """Of this process, and of the programs that it has waited for."""
    return sum(os.times()[:4])


class Stopwatch:
    def __init__(self) -> None:
        self.started = time.monotonic()
        self.cpu_at_start = cpu_seconds()

    def __str__(self) -> str:
        elapsed, cpu = time.monotonic() - self.started, cpu_seconds() - self.cpu_at_start
        return f"{minutes(elapsed)} (CPU {minutes(cpu)})"


def ranked(log: str) -> list[tuple[float, str]]:
    """Reads GNU time's lines for nextest's processes. Returns the tests, heaviest first."""
    lines = re.findall(r"(?m)^([\d.]+) ([\d.]+) .*/build/([^/]+)/.* --exact (\S+)", log)
    tests = [(float(user) + float(system), f"{crate}::{name}") for user, system, crate, name in lines]
    return sorted(tests, reverse=True)


@contextmanager
def cpu_times() -> Iterator[list[str]]:
    """Yields the options that make nextest measure its tests, and then prints their CPU seconds.

    A test's time includes the programs that it has waited for.
    """
    with tempfile.NamedTemporaryFile("r") as log:
        runner = ["time", "--append", f"--output={log.name}", "--format=%U %S %C"]
        yield ["--config", f"target.'cfg(unix)'.runner={json.dumps(runner)}"]
        tests = ranked(log.read())

    for seconds, path in tests:
        print(f"{seconds:7.2f}  {path}")
    print(f"{sum(seconds for seconds, _ in tests):7.2f}  in {len(tests)} tests")
