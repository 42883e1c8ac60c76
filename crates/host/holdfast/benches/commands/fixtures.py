"""The steps that build data, or that take more than one command."""

import base64
import json
import random
import sqlite3
import time
from collections.abc import Callable
from contextlib import ExitStack, closing

from processes import Service, Usage
from world import World

Action = Callable[[World], object]

# For this long after a change, hub and git distrust a file's modification time.
SETTLE_SECONDS = 3


def write(world: World, path: str, content: bytes, mode: str = "ab") -> None:
    """Writes to hub's and to git's copy of a file."""
    for device in ("a", "git"):
        file = world.folder(device) / path
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open(mode) as output:
            output.write(content)


def text_files(directory: str, one_in: int = 1, extension: str = "txt") -> Action:
    """Appends 1 kB of lines to the files in a directory, creating them if necessary."""

    def action(world: World) -> None:
        for number in range(0, world.size, one_in):
            lines = random.randbytes(500).hex("\n", 25) + "\n"
            write(world, f"{directory}/{number // 100}/{number}.{extension}", lines.encode())
        time.sleep(SETTLE_SECONDS)

    return action


def large_file(world: World) -> None:
    """Appends `size` megabytes that do not compress."""
    for _ in range(world.size):
        write(world, "large", random.randbytes(1_000_000))
    time.sleep(SETTLE_SECONDS)


def ignore_rules(rules: str) -> Action:
    return lambda world: (world.folder("a") / ".hubignore").write_text(rules)


def versions(world: World) -> None:
    for number in range(world.size):
        write(world, f"src/0/{number % 10}.txt", f"{number}\n".encode(), "wb")
        world.run("hub record")
        world.git("git add -A; git commit -qm next")


def repeat(*commands: str) -> Action:
    """Runs the commands `size` times, with the round's number in place of `#`."""

    def action(world: World) -> None:
        for number in range(world.size):
            for command in commands:
                world.run(command.replace("#", str(number)))

    return action


def loaded_space(world: World) -> None:
    """Writes a card for a public space of `size` records, which only `load` can create quickly."""
    world.run(
        "holdfast load --url $node --account $root/seed --bulk-rate $size --duration 1s"
        " --body-size 100B --grace 150s"
    )
    with closing(sqlite3.connect(world.root / "host/holdfast.sqlite")) as database:
        query = "SELECT id, constitution FROM spaces ORDER BY versions DESC, space DESC"
        digest, constitution = database.execute(query).fetchone()
    space = world.values["space"] = "b" + base64.b32encode(digest).decode().lower().rstrip("=")
    card = {
        "account": (world.root / "seed").read_text(),
        "nodes": [],
        "space": json.loads(constitution) | {"id": space},
    }
    (world.root / "card").write_text(json.dumps(card))


def cost_of_change(world: World, commands: list[str], change: Callable[[Service], None]) -> Usage:
    """Returns what the watching commands use together for one change, once they have started."""
    changes = 2
    with ExitStack() as stack:
        watches = []
        for command in commands:
            watches.append(world.start(command))
            stack.callback(watches[-1].stop)

        def used_after(count: int) -> list[Usage]:
            for _ in range(count):
                change(watches[-1])
                time.sleep(SETTLE_SECONDS)
            return [watch.usage() for watch in watches]

        before, after = used_after(1), used_after(changes)
    seconds = sum(usage.seconds for usage in after) - sum(usage.seconds for usage in before)
    return Usage(seconds / changes, max(usage.peak_bytes for usage in after))


def watched_save(world: World) -> Usage:
    def save(receiver: Service) -> None:
        text = random.randbytes(8).hex()
        (world.folder("a") / "saved").write_text(text)
        copy = world.folder("b") / "saved"
        receiver.wait_until(lambda: copy.exists() and copy.read_text() == text)

    return cost_of_change(world, ["hub watch", "b: hub watch"], save)


def watched_write(world: World) -> Usage:
    def write_record(receiver: Service) -> None:
        def arrivals() -> int:
            return receiver.log.read_text().count("New versions")

        receiver.wait_for_output("Connected")
        before = arrivals()
        world.run("member write app.note {} --space $space")
        world.run("member sync --space $space")
        receiver.wait_until(lambda: arrivals() > before)

    return cost_of_change(world, ["b: member sync --watch"], write_record)
