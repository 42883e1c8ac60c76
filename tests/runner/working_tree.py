"""Asks Git about the working tree. A new file counts unless Git ignores it."""

import hashlib
import os
import subprocess
from pathlib import Path


class UnknownBase(Exception):
    """Git knows no such commit, or it shares no history with `HEAD`."""


def git(root: Path, *arguments: str) -> str:
    return os.fsdecode(subprocess.check_output(["git", *arguments], cwd=root))


def names(root: Path, command: str, *arguments: str) -> list[str]:
    return git(root, command, "-z", *arguments).split("\0")[:-1]


def files(root: Path) -> list[str]:
    listed = names(root, "ls-files", "--cached", "--others", "--exclude-standard")
    return sorted(name for name in set(listed) if os.path.lexists(root / name))


def fork_point(root: Path, base: str | None) -> str:
    """The last commit that `HEAD` shares with `base`, by default with the published `main`."""
    candidates = [base] if base else ["origin/main", "main"]
    for candidate in candidates:
        command = ["git", "merge-base", "--end-of-options", candidate, "HEAD"]
        result = subprocess.run(command, cwd=root, capture_output=True, text=True)
        if result.returncode == 0:
            return result.stdout.strip()
    raise UnknownBase(f"HEAD shares no commit with {' or '.join(candidates)}")


def changed_files(root: Path, commit: str) -> list[str]:
    """The paths that differ from `commit`, also deleted ones and both ends of a move."""
    tracked = names(root, "diff", "--name-only", "--no-renames", commit, "--")
    return sorted({*tracked, *names(root, "ls-files", "--others", "--exclude-standard")})


def commit(root: Path) -> str:
    """The commit's short id, with a `+` if the working tree differs from it."""
    head = git(root, "rev-parse", "--short=9", "HEAD").strip()
    return head + "+" * bool(changed_files(root, "HEAD"))


def digest(root: Path) -> str:
    """A hash of what a test can read. Staging or committing a file does not change it."""
    total = hashlib.sha256()
    for name in files(root):
        path = root / name
        if path.is_symlink():
            kind, content = "link", os.fsencode(os.readlink(path))
        elif path.is_file():
            kind, content = "program" if path.stat().st_mode & 0o100 else "file", path.read_bytes()
        else:
            kind, content = "other", b""
        total.update(os.fsencode(f"{name}\0{kind}\0{len(content)}\0") + content)
    return total.hexdigest()
