"""Finds the imports that go against the order of a crate's modules, for tests/lint/imports."""

import re
from collections.abc import Iterator
from pathlib import Path


def expanded(code: str) -> str:
    """Returns `code` without tests and comments, and with `a::{b, c}` as `a::b, a::c`."""
    code = re.sub(r"(?ms)^mod tests \{$.*?^\}$", "", code)
    code = re.sub(r"//.*", "", code)

    def expand(group: re.Match[str]) -> str:
        return ", ".join(group[1] + item.strip() for item in group[2].split(",") if item.strip())

    count = 1
    while count:
        code, count = re.subn(r"\b((?:\w+::)+)\{([^{}]*)\}", expand, code)
    return code


def imported_modules(code: str, root: str, depth: int) -> set[str]:
    """Returns the names in the module `root` that `code` refers to, from `depth` levels below it."""
    paths = re.findall(rf"\b({root}::|(?:super::)+)(\w+|\*)", expanded(code))
    return {name for start, name in paths if start == f"{root}::" or start.count("super") == depth}


def layer_errors(listing: Path, top: Path) -> Iterator[str]:
    """Yields an error for each import against the order in the file `listing`. Paths are relative to `top`."""
    source = listing.parent
    root = "crate" if listing.name == "lib.rs" else f"crate::{source.name}"
    layers = re.findall(r"(?m)^//   (\w+) ", listing.read_text())
    exports = re.findall(r"\bself::(\w+)::(\w+)", expanded(listing.read_text()))
    origins = {name: module for module, name in exports}
    for path in sorted(source.rglob("*.rs")):
        module = path.relative_to(source).with_suffix("").parts
        if module[-1] == "mod":
            module = module[:-1]
        if "tests" in module or module in [(), ("lib",), ("main",)]:
            continue
        if module[0] not in layers:
            yield f"{listing.relative_to(top)} must list the module {module[0]}"
            continue

        allowed = layers[: layers.index(module[0]) + 1]
        imported = {
            origins.get(name, name)
            for name in imported_modules(path.read_text(), root, len(module))
        }
        for other in sorted(imported.difference(allowed)):
            yield f"{path.relative_to(top)} imports {root}::{other}, but may import only {', '.join(allowed)}"
