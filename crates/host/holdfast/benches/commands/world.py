"""One host and its devices in a temporary folder, and the notation for their commands.

A command is written `[DEVICE: ]PROGRAM ARGUMENTS[ > NAME[=FIELD]]`:

- Each device has its own home and working directory. The default device is `a`.
- `member` stands for `holdfast member`, and `admin` for `holdfast admin`.
- `> NAME` keeps the output's last line, or a field of that line's JSON, as `$NAME`.
- `$root` is the temporary folder, `$size` the axis's size, and `$url` and `$node` name the host.
"""

import json
import os
import re
import shlex
from pathlib import Path
from string import Template

from processes import Failure, Service, Usage, run

SETTINGS = {
    "HOLDFAST_METRICS_LISTEN": "127.0.0.1:0",
    "HOLDFAST_HOSTING_ENABLED": "true",
    "HOLDFAST_HOSTING_FREE": "true",
    # Throttling would only make the run longer.
    "HOLDFAST_SYNC_CPU_PER_ACCOUNT": "60s",
}
GIT_CONFIG = (
    "[user]\nname = a\nemail = a@example.com\n[gc]\nauto = 0\n[maintenance]\nauto = false\n"
)


def parse(command: str) -> tuple[str, list[str], str]:
    """Returns the device, the words, and what follows `>`."""
    command, _, kept = command.partition(" > ")
    words = shlex.split(command)
    device = words.pop(0)[:-1] if words[0].endswith(":") else "a"
    return device, ["holdfast", *words] if words[0] in ("member", "admin") else words, kept


class World:
    def __init__(self, binaries: Path, root: Path, size: int):
        self.binaries, self.root, self.size = binaries, root, size
        self.values = {"root": str(root), "size": str(size), "address": "127.0.0.1:0"}
        self.host: Service | None = None
        (root / "gitconfig").write_text(GIT_CONFIG)

    def folder(self, device: str) -> Path:
        path = self.root / device / "work"
        path.mkdir(parents=True, exist_ok=True)
        return path

    def prepare(self, command: str) -> tuple[list[str], Path, dict[str, str]]:
        device, words, _ = parse(command)
        try:
            arguments = [Template(word).substitute(self.values) for word in words]
        except KeyError as name:
            raise Failure(f"an earlier step did not set {name}") from None
        environment = SETTINGS | {
            "PATH": f"{self.binaries}:{os.environ['PATH']}",
            "HOME": str(self.root / device),
            "HOLDFAST_DATA": str(self.root / "host"),
            "HOLDFAST_LISTEN": self.values["address"],
            "GIT_CONFIG_GLOBAL": str(self.root / "gitconfig"),
        }
        return arguments, self.folder(device), environment

    def run(self, command: str) -> Usage:
        usage, output = run(*self.prepare(command))
        name, _, field = parse(command)[2].partition("=")
        if name:
            line = output.strip().rpartition("\n")[2]
            try:
                self.values[name] = json.loads(line)[field] if field else line
            except (KeyError, ValueError):
                raise Failure(f"no field {field} in {line[:400]}") from None
        return usage

    def git(self, script: str) -> Usage:
        """Runs a shell script in the directory that has git's copy of the files."""
        return self.run(f"git: sh -ec {shlex.quote(script)}")

    def start(self, command: str) -> Service:
        return Service(*self.prepare(command), log=self.root / f"{parse(command)[0]}.log")

    def start_host(self, flags: str = "") -> Usage:
        """Starts the host, on its earlier port if it has run before."""
        self.host = self.start(f"operator: holdfast serve {flags}")
        node = self.host.wait_for_output(r"Serving on (\S+)\n")
        self.host.wait_for_output("Metrics on")
        address = re.findall(r"//(.*?)/", node)[0]
        self.values |= {"node": node, "address": address, "url": f"http://{address}"}
        return self.host.usage()

    def stop_host(self) -> None:
        if self.host:
            self.host.stop()
        self.host = None

    def host_seconds(self) -> float:
        return self.host.usage().seconds if self.host else 0
