"""Builds the manual's site in target/site with Zensical, from Markdown that stays readable on GitHub. Run `make docs`.

The site consists of README.md and every file that its links lead to, each at its path in the repository. Relative links
therefore work unchanged. The navigation comes from the tables of docs/README.md.
"""

import json
import posixpath
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
OUTPUT = ROOT / "target/site"
HOME = "README.md"
INDEX = "docs/README.md"
# Images, and the schemas that editors download, are published unchanged.
ASSET_SUFFIXES = (".png", ".svg", ".schema.json")
# Pages about the tests and the internals would crowd out the manual in the search, which cannot give a page less weight.
UNSEARCHED_PREFIXES = ("e2e/README.md", "e2e/bench/", "e2e/suites/", "e2e/testkit/", "sidecar/")
EXCLUDE_FROM_SEARCH = "---\nsearch: {exclude: true}\n---\n\n"
# The first alternative skips code blocks. The group is the path of a relative link, without its anchor.
LINK = re.compile(r"^ *```.*?^ *```|\]\((?!\w+:)([^)#\s]+)", re.DOTALL | re.MULTILINE)


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        project = Path(name)
        for path in find_linked_files():
            stage(path, project / "pages")
        shutil.copy(HERE / "site.css", project / "pages")
        (project / "mkdocs.yml").write_text(
            f"{(HERE / 'mkdocs.yml').read_text()}nav: {json.dumps(read_navigation())}\n"
        )
        if subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=project, check=False).returncode:
            sys.exit("failed to build the site")
        shutil.rmtree(OUTPUT, ignore_errors=True)
        shutil.copytree(project / "site", OUTPUT)
    print(f"wrote the site to {OUTPUT}")


def find_linked_files() -> Iterator[str]:
    """Yields the files that can be reached from the home page."""
    seen: set[str] = set()
    waiting = [HOME]
    while waiting:
        path = waiting.pop()
        if path in seen:
            continue
        seen.add(path)
        yield path
        if path.endswith(".md"):
            waiting.extend(read_links(path))


def read_links(page: str) -> Iterator[str]:
    """Yields the files that a page links to. Zensical checks the anchors, but would accept a missing image."""
    for link in filter(None, LINK.findall((ROOT / page).read_text())):
        path = resolve(page, link)
        if not (ROOT / path).exists():
            sys.exit(f"{page}: {link} leads to no file")
        yield path


def resolve(page: str, link: str) -> str:
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), link))


def stage(path: str, pages: Path) -> None:
    (pages / path).parent.mkdir(parents=True, exist_ok=True)
    if is_source_file(path):
        (pages / f"{path}.md").write_text(render_source_file(path))
    elif path.endswith(".md"):
        front_matter = EXCLUDE_FROM_SEARCH if path.startswith(UNSEARCHED_PREFIXES) else ""
        (pages / path).write_text(front_matter + adapt_page((ROOT / path).read_text()))
    else:
        shutil.copy(ROOT / path, pages / path)


def is_source_file(path: str) -> bool:
    return not path.endswith((".md", *ASSET_SUFFIXES))


def render_source_file(path: str) -> str:
    """Returns a page that shows a file such as an example manifest, which a browser would otherwise download."""
    source = ROOT / path
    text = "\n".join(sorted(entry.name for entry in source.iterdir())) if source.is_dir() else source.read_text()
    language = "yaml" if path.endswith(".yaml") else "text"
    return f"{EXCLUDE_FROM_SEARCH}# {path}\n\n````{language}\n{text.rstrip()}\n````\n"


def adapt_page(markdown: str) -> str:
    """Points links to source files at the pages that show them, and unescapes pipes in the code of table cells."""
    markdown = LINK.sub(point_at_page, markdown)
    return re.sub(r"^\|.*", lambda row: unescape_code(row[0]), markdown, flags=re.MULTILINE)


def point_at_page(link: re.Match[str]) -> str:
    return f"{link[0].rstrip('/')}.md" if link[1] and is_source_file(link[1]) else link[0]


def unescape_code(row: str) -> str:
    """Removes the backslash that GitHub needs before a pipe in code, and that Python-Markdown would show."""
    return re.sub(r"`[^`]+`", lambda code: code[0].replace("\\|", "|"), row)


def read_navigation() -> list[dict[str, list[dict[str, str]]]]:
    """Returns a tab for each section of the index, with the first link of each table row as an entry.

    The search also matches a tab's title, so "How-to guides" answers queries that start with "how to". Among equal
    matches, it prefers pages whose tab has fewer words, so the references' title must not be shorter than the guides'.
    """
    tabs = [{"Home": [{"Overview": HOME}, {"All pages": INDEX}]}]
    for section in (ROOT / INDEX).read_text().split("\n## ")[1:]:
        rows = re.findall(r"^\| \[([^]]+)\]\(([^)#]+)", section, re.MULTILINE)
        if rows:
            tabs.append({section.splitlines()[0]: [{title: resolve(INDEX, link)} for title, link in rows]})
    return tabs


if __name__ == "__main__":
    main()
