"""Finds stale references in the contributors' documents and in the examples' headers.

Code in backticks is a path if it contains a slash or ends in a known extension. A path starts at the
repository root, or with a crate's name. Otherwise it is relative:

- in a table of `GUIDE`, to a folder that the same cell names, or to the folder of a file that it names
- elsewhere, to any folder of a crate that the document names

`crate: name` is a module in the crate's tests/suite/. The `-p` and `--example` of Cargo commands are checked too.
"""

import difflib
import posixpath
import re

GUIDE = "docs/contributing/where-to-change.md"
CHECKED = re.compile(
    r"CONTRIBUTING\.md|crates/README\.md|docs/architecture\.md|docs/(contributing|design)/.*\.md|.*/examples/.*\.rs"
)

# These look like paths, but are not in the repository.
NOT_IN_REPOSITORY = {"/", ".hub/excluded", "/opt/holdfast-tools", "host/carried/"}

FENCED_CODE = re.compile(r"^ *```.*?^ *```", re.M | re.S)
INLINE_CODE = re.compile(r"`([^`\n]+)`")
PATH = re.compile(r"[\w.-]*/[\w./-]*|[\w-][\w.-]*\.(rs|md|toml|sql|proto|ya?ml|js|css|html|py)")
TEST_MODULE = re.compile(r"([a-z][a-z-]*): ([a-z_][a-z0-9_/]*)")
LIBRARY = re.compile(r"minca-[a-z]+")
CARGO_COMMAND = re.compile(r"\bcargo [^`\n]*")


def is_checked(path):
    return CHECKED.fullmatch(path) is not None


class Tree:
    """The repository's files and folders, as paths from its root. A folder's path ends in a slash."""

    def __init__(self, files):
        self.paths = set(files)
        for file in files:
            self.paths.update(file[: slash.end()] for slash in re.finditer("/", file))
        manifests = (re.fullmatch(r"(crates/[^/]+/([^/]+)/)Cargo\.toml", file) for file in files)
        # Each crate's folder has the crate's name.
        self.crates = {match[2]: match[1] for match in manifests if match}

    def locate(self, path):
        """Returns the path from the root for a path that starts at the root or at a crate, if it exists."""
        crate, _, rest = path.partition("/")
        candidates = [path.removeprefix("./").removeprefix("/")]
        if crate in self.crates:
            candidates.append(self.crates[crate] + rest)
        existing = (full for candidate in candidates for full in (candidate, candidate + "/") if full in self.paths)
        return next(existing, None)

    def has_module(self, path):
        return any(path + ending in self.paths for ending in (".rs", "/mod.rs", "/main.rs"))

    def suggest(self, path):
        """Names the existing paths with the same last component, the most similar first."""
        name = "/" + posixpath.basename(path.rstrip("/")) + ("/" if path.endswith("/") else "")
        namesakes = [other for other in self.paths if other.endswith(name)]
        closest = difflib.get_close_matches(path, namesakes, n=3, cutoff=0)
        return f"It may have moved to: {', '.join(closest)}" if closest else "Nothing has that name: was it renamed?"


def check(tree, document, text):
    """Returns an error, as `document:line: message`, for each stale reference in the document's text."""
    if document.endswith(".rs"):
        text = "\n".join(line if line.startswith("//!") else "" for line in text.split("\n"))
    errors = []
    for number, line in enumerate(text.split("\n"), 1):
        for command in CARGO_COMMAND.findall(line):
            errors += [(number, error) for error in check_command(tree, document, command)]

    prose = FENCED_CODE.sub(lambda match: "\n" * match[0].count("\n"), text)
    words = {word for code in INLINE_CODE.findall(prose) for word in re.findall(r"[\w-]+", code)}
    words.add(posixpath.basename(document).removesuffix(".md"))
    named_crates = tuple(folder for name, folder in tree.crates.items() if name in words)
    crate_folders = [path for path in tree.paths if path.endswith("/") and path.startswith(named_crates)]

    for number, line in enumerate(prose.split("\n"), 1):
        is_guide_table = document == GUIDE and line.startswith("|")
        for cell in line.split("|") if is_guide_table else [line]:
            codes = INLINE_CODE.findall(cell)
            folders = folders_named(tree, codes) if is_guide_table else crate_folders
            for code in codes:
                if error := check_code(tree, code, folders, is_guide_table):
                    errors.append((number, error))
    return [f"{document}:{number}: {error}" for number, error in sorted(errors)]


def folders_named(tree, codes):
    """The folders and test modules that a table cell names, and the folders of the files that it names."""
    paths = [tree.locate(code) for code in codes if "/" in code]
    modules = filter(None, map(TEST_MODULE.fullmatch, codes))
    paths += [tree.locate(f"{module[1]}/tests/suite/{module[2]}/") for module in modules]
    return [posixpath.dirname(path) + "/" for path in paths if path]


def check_code(tree, code, folders, is_guide_table):
    """Returns an error if `code` is a stale reference. A relative path may start in any of `folders`."""
    if module := TEST_MODULE.fullmatch(code):
        crate, name = module.groups()
        if crate not in tree.crates:
            # Elsewhere, this form can also be a field and its value.
            return unknown_crate(tree, crate) if is_guide_table else None
        path = f"{tree.crates[crate]}tests/suite/{name}"
        if not tree.has_module(path):
            return f"`{code}`: there is no test module {path}. {tree.suggest(path + '.rs')}"
    elif LIBRARY.fullmatch(code) and code not in tree.crates:
        return unknown_crate(tree, code)
    elif PATH.fullmatch(code) and code not in NOT_IN_REPOSITORY:
        if not tree.locate(code) and not any(folder + code in tree.paths for folder in folders):
            scope = "a folder that its table cell names" if is_guide_table else "a crate that this document names"
            return f"`{code}` is not at the root, in the crate that it begins with, or in {scope}. {tree.suggest(code)}"
    return None


def check_command(tree, document, command):
    """Yields an error if a Cargo command names a crate or an example that does not exist."""
    crates = re.findall(r" (?:-p|--package) ([a-z][\w-]*)", command)
    if unknown := [crate for crate in crates if crate not in tree.crates]:
        yield from (unknown_crate(tree, crate) for crate in unknown)
        return
    folders = [tree.crates[crate] for crate in crates]
    if not folders:
        folders = [document.partition("examples/")[0]] if "examples/" in document else tree.crates.values()
    for example in re.findall(r" --example ([a-z][\w-]*)", command):
        if not any(tree.has_module(f"{folder}examples/{example}") for folder in folders):
            yield f"`{command}`: there is no such example. {tree.suggest(example + '.rs')}"


def unknown_crate(tree, name):
    return f"there is no crate `{name}`. The crates are: {', '.join(sorted(tree.crates))}"
