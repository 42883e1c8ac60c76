"""Measures the manual: the pages under docs/, without the generated reference."""

from collections.abc import Mapping

MAX_WORDS = 68_000
MAX_PAGES = 45


def is_page(path: str) -> bool:
    """Whether a path from the repository root counts toward the limits."""
    return path.startswith("docs/") and path.endswith(".md") and not path.startswith("docs/reference/")


def count_words(text: str) -> int:
    """Counts as `wc -w` does, so code and table markup count too."""
    return len(text.split())


def errors(words_by_page: Mapping[str, int]) -> list[str]:
    """Describes each limit that the manual exceeds."""
    found = []
    words = sum(words_by_page.values())
    if words > MAX_WORDS:
        longest = sorted(words_by_page, key=words_by_page.__getitem__, reverse=True)[:5]
        sizes = ", ".join(f"{page} ({words_by_page[page]:,})" for page in longest)
        found.append(f"the manual has {words:,} words: remove at least {words - MAX_WORDS:,}. The longest pages: {sizes}")
    pages = len(words_by_page)
    if pages > MAX_PAGES:
        found.append(f"the manual has {pages} pages: merge or remove at least {pages - MAX_PAGES}")
    return found
