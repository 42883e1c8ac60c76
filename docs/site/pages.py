"""An mdBook preprocessor that turns pages written for the repository into pages of the site.

- It fails if a page in docs/ is missing from SUMMARY.md.
- It renames each README.md to index.md, also in links.
- It points links to the client library's lib.rs at its reference, which docs/site/build copies into the site.
- It adds a page for each file or folder outside docs/ that a link leads to, so the site is complete without the repository.
"""

import json
import posixpath
import re
import subprocess
import sys
from pathlib import Path, PurePosixPath
from urllib.parse import quote, unquote

ROOT = Path(__file__).resolve().parents[2]
DOCS = "docs/"
COPIES = "repository/"
LIBRARY = "crates/client/minca-client/src/lib.rs"
LIBRARY_REFERENCE = "api/minca_client/index.html"

# Code is matched first, so that text which resembles a link inside it stays unchanged.
CODE_OR_LINK = re.compile(
    r"""
      ^[ \t]*(?P<fence>`{3,}|~{3,})(?s:.*?)^[ \t]*(?P=fence)[ \t]*$
    | (?P<ticks>`+)[^`\n].*?(?P=ticks)
    | (?P<opening>\]\(|^\[[^]^\n]+\]:\ +)(?P<link>[^)\s]+)
    """,
    re.M | re.X,
)
EXTERNAL_OR_SAME_PAGE = re.compile(r"[a-z][a-z0-9+.-]*:|#")
LANGUAGES = {".rs": "rust", ".toml": "toml", ".yaml": "yaml", ".json": "json", ".service": "ini"}


class BookError(Exception):
    """A mistake in the pages, which the message tells the author how to fix."""


def site_path(path):
    """Returns the path in the book of a path in the repository."""
    if path == LIBRARY:
        return LIBRARY_REFERENCE
    path = re.sub(r"(^|/)README\.md$", r"\1index.md", path)
    if path.startswith(DOCS):
        return path.removeprefix(DOCS)
    # Web servers hide names that begin with a dot.
    visible = re.sub(r"(^|/)\.", r"\1_", path)
    return COPIES + visible.removesuffix(".md") + ".md"


def chapters(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def new_chapter(name, path, content, children=()):
    """The sidebar hides a chapter's number, but indents the chapter by the number's length."""
    fields = {"name": name, "path": path, "content": content, "sub_items": list(children)}
    return {"Chapter": fields | {"number": [1] if children else [1, 1], "source_path": None, "parent_names": []}}


class Site:
    """Converts a book. `files` lists the repository's files, relative to `root`."""

    def __init__(self, root, files):
        self._root = root
        self._files = set(files)
        self._folders = {str(folder) for name in files for folder in PurePosixPath(name).parents}
        self._linked_outside_docs = set()

    def convert(self, book):
        pages = {DOCS + chapter["path"]: chapter for chapter in chapters(book["items"]) if chapter["path"]}
        self._check_summary(pages)
        for path, chapter in pages.items():
            chapter["content"] = self._rewrite_links(path, chapter["content"])
            chapter["path"] = site_path(path)
        book["items"].append(self._appendix())

    def _check_summary(self, listed):
        pages = {name for name in self._files if name.startswith(DOCS) and name.endswith(".md")}
        if missing := sorted(pages - {*listed, DOCS + "SUMMARY.md"}):
            raise BookError(f"add these pages to docs/SUMMARY.md: {', '.join(missing)}")

    def _rewrite_links(self, page, text):
        def rewrite(match):
            if not match["link"] or EXTERNAL_OR_SAME_PAGE.match(match["link"]):
                return match[0]
            path, separator, anchor = match["link"].partition("#")
            target = self._resolve(page, unquote(path))
            if not target.startswith(DOCS) and target != LIBRARY:
                self._linked_outside_docs.add(target)
            relative = posixpath.relpath(site_path(target), posixpath.dirname(site_path(page)) or ".")
            return match["opening"] + quote(relative) + separator + anchor

        return CODE_OR_LINK.sub(rewrite, text)

    def _resolve(self, page, link):
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page), link))
        readme = posixpath.normpath(f"{target}/README.md")
        if readme in self._files:
            return readme
        if target not in self._files and target not in self._folders:
            raise BookError(f"{page} links to {link}, but the repository has no {target}")
        return target

    def _appendix(self):
        copies = {}
        # A copied page can link to further files.
        while pending := self._linked_outside_docs - copies.keys():
            for path in pending:
                copies[path] = new_chapter(path, site_path(path), self._copy(path))
        paths = sorted(copies)
        links = "".join(f"- [`{path}`]({quote(site_path(path))})\n" for path in paths)
        content = f"# Repository files\n\nThe other pages link to these files and folders of the repository.\n\n{links}"
        return new_chapter("Repository files", "repository-files.md", content, [copies[path] for path in paths])

    def _copy(self, path):
        if path in self._folders:
            names = sorted(name.removeprefix(f"{path}/") for name in self._files if name.startswith(f"{path}/"))
            listing = "\n".join(names)
            return f"# `{path}/`\n\nThis folder of the repository contains:\n\n```text\n{listing}\n```\n"
        try:
            text = (self._root / path).read_text("utf-8")
        except UnicodeDecodeError:
            raise BookError(f"a page links to {path}, which is not text: move it to docs/images") from None
        if path.endswith(".md"):
            return self._rewrite_links(path, text)
        fence = max(["``", *re.findall(r"`+", text)], key=len) + "`"
        language = LANGUAGES.get(PurePosixPath(path).suffix, "text")
        return f"# `{path}`\n\n{fence}{language}\n{text.rstrip()}\n{fence}\n"


def repository_files():
    """Lists the files that Git tracks, and new ones that it does not ignore."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listing = subprocess.check_output(command, cwd=ROOT, text=True)
    return [name for name in listing.split("\0") if name and (ROOT / name).exists()]


def main():
    # mdBook first asks whether the preprocessor supports its output format.
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin.buffer)
    try:
        Site(ROOT, repository_files()).convert(book)
    except BookError as error:
        sys.exit(f"docs/site/pages.py: {error}")
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
