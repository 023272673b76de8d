"""An mdBook preprocessor for the links that work in the repository, but not in the site.

A link to something outside the book points into ``REPOSITORY_URL``, the address under which the files
of the repository can be read. If that variable is not set, the link becomes the path in a clone.
"""

import json
import os
import re
import sys
from pathlib import Path

BOOK = Path(__file__).resolve().parent
LINK = re.compile(r"\[([^\[\]]+)\]\(([^:#)\s]+)(#[^)\s]*)?\)")


def rewrite(link, directory):
    text, path, anchor = link.groups("")
    target = (directory / path).resolve()
    if not target.exists():
        return link[0]
    if target.is_relative_to(BOOK) and target.is_file():
        # mdBook renames these pages, but not the links to them.
        return f"[{text}]({path.replace('README.md', 'index.md')}{anchor})"
    name = target.relative_to(BOOK.parent).as_posix()
    if repository := os.environ.get("REPOSITORY_URL"):
        return f"[{text}]({repository}/{name}{anchor})"
    return f"`{name}`" if name.startswith(text.strip("`")) else f"{text} (`{name}`)"


def visit(items):
    for item in items:
        if isinstance(item, dict) and (chapter := item.get("Chapter")):
            directory = (BOOK / chapter["source_path"]).parent
            chapter["content"] = LINK.sub(lambda link: rewrite(link, directory), chapter["content"])
            visit(chapter["sub_items"])


# With arguments, mdBook only asks whether a renderer is supported.
if len(sys.argv) == 1:
    _, book = json.load(sys.stdin)
    visit(book["items"])
    json.dump(book, sys.stdout)
