"""Finds stale citations of the manual in any text, such as comments, messages and alerts.

A citation has one of these forms, and may continue on the next line of a comment or string:

- a page's path from the repository root, with or without an anchor
- a heading in double quotes, followed by `in PAGE` or `(PAGE)`
- an alert's name, followed by `in PAGE`
- a decision's number, after the word "decision" or after the path of the decisions' folder
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping

# Migrations and fixtures never change, and the tests of the checks cite pages that do not exist.
EXEMPT = re.compile(r"migrations/|tests/data/fixtures/|(docs/site|tests/runner)/test_\w+\.py")

CITING = re.compile(r"docs/|CONTRIBUTING|(?i:decision)")
# A line break, with the marks that continue a string or a comment.
LINE_BREAK = re.compile(r"\\?\n[ \t]*(?://[/!]?|#|--)?")
URL = re.compile(r"\bhttps?://[^\s\"'<>)]+")
PAGE = re.compile(
    r"""
    (?: (?: \\?" (?P<heading>[^"\\]+) \\?" | (?P<alert>\bHoldfast[A-Z]\w+) ) \s+ (?:in\s+|\() `? )?
    (?<![\w-]) (?P<path> docs/[\w./-]+\.md | CONTRIBUTING\.md ) \b (?: \# (?P<anchor>[\w-]+) )?
    """,
    re.VERBOSE,
)
DECISIONS = re.compile(r"\bdecisions?(?:/|\s+)\d{4}\b(?:(?:,|,?\s+and|,?\s+or)\s+\d{4}\b)*", re.I)
DECISION_HEADING = re.compile(r"^#+ +(\d{4})\b", re.M)
HEADING = re.compile(r"^#+ +(.+?) *$", re.M)


class Manual:
    """The Markdown pages by their paths. `anchors` lists the anchors in a page's text."""

    def __init__(self, pages: Mapping[str, str], anchors: Callable[[str], Iterable[str]]) -> None:
        self.pages = pages
        self.anchors = anchors
        self.decisions = {
            number
            for path, text in pages.items()
            if path.startswith("docs/decisions")
            for number in DECISION_HEADING.findall(text)
        }

    def stale_citations(self, name: str, text: str) -> Iterator[str]:
        """Yields an error, as `name:line: message`, for each stale citation in a file's text."""
        # Most files cite nothing, and the patterns are slow.
        if EXEMPT.match(name) or not CITING.search(text):
            return

        # Spaces replace what is removed, so that an offset still gives the line.
        joined = text
        for pattern in (URL, LINE_BREAK):
            joined = pattern.sub(lambda match: " " * len(match[0]), joined)

        for offset, error in self._errors(joined):
            line = text.count("\n", 0, offset) + 1
            yield f"{name}:{line}: {error}"

    def _errors(self, text: str) -> Iterator[tuple[int, str]]:
        for match in PAGE.finditer(text):
            path, anchor = match["path"], match["anchor"]
            heading = " ".join((match["heading"] or match["alert"] or "").split())
            if path not in self.pages:
                yield match.start("path"), f"there is no page {path}"
            elif anchor and anchor not in self.anchors(self.pages[path]):
                yield match.start("path"), f"{path} has no anchor #{anchor}"
            elif heading and heading not in HEADING.findall(self.pages[path]):
                yield match.start("path"), f'{path} has no heading "{heading}"'

        for match in DECISIONS.finditer(text):
            for number in re.findall(r"\d{4}", match[0]):
                if number not in self.decisions:
                    yield match.start(), f"no heading in docs/decisions begins with {number}"
