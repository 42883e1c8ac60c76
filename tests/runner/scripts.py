"""Decides which linters check a file."""

import re
from pathlib import PurePosixPath

# Each language's extensions, and the interpreters that a shebang line can name.
LANGUAGES = {
    "python": (r"\.pyi?", r"python[\d.]*"),
    "shell": (r"\.(sh|bash)", r"(ba|da|k)?sh"),
    "javascript": (r"\.[cm]?[jt]sx?", r"node(js)?"),
}


def language(path: str, first_line: str) -> str | None:
    for name, (extension, interpreter) in LANGUAGES.items():
        if re.fullmatch(extension, PurePosixPath(path).suffix):
            return name
        if re.match(rf"#! */(.*[/ ])?({interpreter})(\s|$)", first_line):
            return name
    return None


def is_test(path: str) -> bool:
    *folders, name = path.split("/")
    return "tests" in folders or name.startswith("test_")


def linters(path: str, first_line: str) -> list[str]:
    """Names the linters for a file, given its path from the repository root."""
    match language(path, first_line):
        case "python":
            return ["ruff"] if is_test(path) else ["ruff", "mypy"]
        case "shell":
            return ["shellcheck"]
        case "javascript":
            return ["biome"]
        case _:
            return []
