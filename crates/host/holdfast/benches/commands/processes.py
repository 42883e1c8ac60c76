"""Runs programs, and measures their CPU time and peak memory. Needs Linux and GNU time."""

import os
import re
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

TIMEOUT_SECONDS = 180


class Failure(Exception):
    """A command failed, or took too long."""


@dataclass(frozen=True)
class Usage:
    seconds: float
    peak_bytes: int


def run(arguments: list[str], folder: Path, environment: dict[str, str]) -> tuple[Usage, str]:
    """Returns what the command used, and the end of its output."""
    with (
        tempfile.TemporaryFile() as output,
        tempfile.TemporaryFile() as errors,
        tempfile.NamedTemporaryFile() as peak,
    ):
        # A direct child would inherit Python's peak memory, so the small `time` goes in between.
        child = subprocess.Popen(
            ["time", "--format=%M", f"--output={peak.name}", *arguments],
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
            start_new_session=True,
        )
        timer = threading.Timer(TIMEOUT_SECONDS, os.killpg, [child.pid, signal.SIGKILL])
        timer.start()
        try:
            _, status, used = os.wait4(child.pid, 0)
        except KeyboardInterrupt:
            os.killpg(child.pid, signal.SIGKILL)
            raise
        finally:
            timer.cancel()
        child.returncode = os.waitstatus_to_exitcode(status)
        output.seek(max(0, output.seek(0, os.SEEK_END) - 1_000_000))
        printed = output.read().decode(errors="replace")
        if child.returncode == -signal.SIGKILL:
            raise Failure(f"killed; the limit is {TIMEOUT_SECONDS} s")
        if child.returncode != 0:
            errors.seek(0)
            reason = errors.read().decode(errors="replace") or printed
            raise Failure(f"exit status {child.returncode}: {' '.join(reason.split())[-400:]}")
        return Usage(used.ru_utime + used.ru_stime, int(peak.read()) * 1024), printed


class Service:
    """A program that runs until it is stopped."""

    def __init__(self, arguments: list[str], folder: Path, environment: dict[str, str], log: Path):
        self.log = log
        with log.open("w") as output:
            self.child = subprocess.Popen(
                arguments,
                cwd=folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

    def usage(self) -> Usage:
        """Returns what the program has used so far."""
        self.require_running()
        # The value of clock_getcpuclockid(3), which Python lacks.
        clock = ~self.child.pid << 3 | 2
        status = Path(f"/proc/{self.child.pid}/status").read_text()
        return Usage(
            time.clock_gettime(clock), int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) * 1024
        )

    def require_running(self) -> None:
        if self.child.poll() is not None:
            raise Failure(f"ended early: {self.log.read_text()[-400:]}")

    def wait_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            self.require_running()
            if time.monotonic() > deadline:
                raise Failure(f"no result in {TIMEOUT_SECONDS} s: {self.log.read_text()[-400:]}")
            time.sleep(0.05)

    def wait_for_output(self, pattern: str) -> str:
        self.wait_until(lambda: re.search(pattern, self.log.read_text()))
        return str(re.findall(pattern, self.log.read_text())[0])

    def stop(self) -> None:
        self.child.terminate()
        try:
            self.child.wait(30)
        except subprocess.TimeoutExpired:
            self.child.kill()
            self.child.wait()
