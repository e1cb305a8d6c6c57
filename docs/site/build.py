"""Build the documentation site: ``make docs``, or ``python docs/site/build.py [FOLDER]``.

The pages are those of the repository, in which they link to each other as files. This script copies them to the places
that they have on the site, makes the pages of the reference from the package, and starts Sphinx. Warnings are errors,
and nothing is loaded from a network.

``docs/README.md`` is the table of contents: a page belongs to the part of the site under whose name it is listed there.
The measured tables in ``benchmarks/`` are pages below that of the benchmarks.
"""

from __future__ import annotations

import json
import logging
import os
import re
import sys
from base64 import b64decode
from pathlib import Path

import reference
from sphinx.cmd.build import main as sphinx

HERE = Path(__file__).parent
ROOT = HERE.parent.parent
OTHERS = {
    "README.md": "index.md",
    "README.zh.md": "zh/readme.md",
    "docs/README.md": "contents.md",
    "ARCHITECTURE.md": "architecture.md",
    "CHANGELOG.md": "changes.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security.md",
    "benchmarks/README.md": "benchmarks.md",
    "examples/network.ipynb": "network.md",
    "topologies/README.md": "topologies.md",
}
"""file of the repository -> page of the site, for pages outside ``docs/``"""


def pages() -> dict[str, str]:
    """Return the page of the site for every page of the repository."""
    site_pages = {path: page for path, page in OTHERS.items() if (ROOT / path).exists()}
    for path in sorted(ROOT.glob("benchmarks/*.md")):
        site_pages.setdefault(path.relative_to(ROOT).as_posix(), f"tables/{path.name}")
    for path in sorted((ROOT / "docs").rglob("*")):
        name = path.relative_to(ROOT).as_posix()
        if path.suffix in (".md", ".ipynb") and name not in site_pages and HERE not in path.parents:
            site_pages[name] = Path(name).relative_to("docs").with_suffix(".md").as_posix()
    return site_pages


class Sources:
    """The folder that Sphinx reads. Files without a change are not written, so that it does not read them again."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.written = folder, set[Path]()

    def write(self, name: str, content: str | bytes) -> None:
        """Write one file."""
        path = self.folder / name
        data = content.encode() if isinstance(content, str) else content
        path.parent.mkdir(parents=True, exist_ok=True)
        if not path.exists() or path.read_bytes() != data:
            path.write_bytes(data)
        self.written.add(path)

    def clean(self) -> None:
        """Delete what an earlier build has left."""
        for path in self.folder.rglob("*"):
            if path.is_file() and path not in self.written:
                path.unlink()


def moved(text: str, source: str, page: str, known: dict[str, str], sources: Sources) -> str:
    """Return the text of a page with its links changed from files of the repository to pages of the site."""

    def change(link: re.Match[str]) -> str:
        path, hash_, anchor = link["target"].partition("#")
        if not path or re.match(r"[a-z]+:", path):
            return link.group()
        target = os.path.normpath(os.path.join(os.path.dirname(source), path))
        if target in known:
            new = known[target]
        elif (ROOT / target).is_dir():
            return link["text"]
        elif not (ROOT / target).exists():
            sys.exit(f"{source} links to {path}, which does not exist.")
        else:
            new = target.removeprefix("docs/") if target.startswith("docs/images/") else f"files/{target}"
            sources.write(new, (ROOT / target).read_bytes())
        return f"{link['before']}{os.path.relpath(new, os.path.dirname(page) or '.')}{hash_}{anchor}{link['after']}"

    link = r"(?P<before>!?\[(?P<text>[^\]]*)\]\(|(?P<image><img [^>]*src=\"))(?P<target>[^)\s\"]+)(?P<after>[)\"])"
    # One pass from the left, since a link may hold code and code may hold what looks like a link.
    pattern = re.compile(rf"(?P<code>^```.*?^```|`[^`\n]+`)|{link}", re.DOTALL | re.MULTILINE)
    return pattern.sub(lambda match: match["code"] or change(match), text)


def notebook(text: str, page: str, sources: Sources) -> str:
    """Return a notebook as a page, with the outputs that it holds."""
    blocks: list[str] = []
    for number, cell in enumerate(json.loads(text)["cells"]):
        source = "".join(cell["source"])
        if cell["cell_type"] == "markdown":
            blocks.append(source)
        elif source:
            blocks.append(f"```python\n{source}\n```")
        for index, output in enumerate(cell.get("outputs", ())):
            data = output.get("data", {"text/plain": output.get("text", "")})
            if "image/png" in data:
                image = f"{Path(page).stem}-{number}-{index}.png"
                sources.write(str(Path(page).with_name(image)), b64decode("".join(data["image/png"])))
                blocks.append(f"![output]({image})")
            elif "text/plain" in data:
                blocks.append(f"```text\n{''.join(data['text/plain']).rstrip()}\n```")
    return "\n\n".join(blocks) + "\n"


def parts(known: dict[str, str]) -> dict[str, list[tuple[str, str, str]]]:
    """Return the pages of each part of the site, as the table of contents lists them: title, page, description."""
    by_part: dict[str, list[tuple[str, str, str]]] = {}
    part = ""
    for line in (ROOT / "docs/README.md").read_text("utf-8").splitlines():
        if heading := re.match(r"## (.+)", line):
            part = heading[1]
        if item := re.match(r"\* \[(.+?)\]\((.+?)\)(.*)", line):
            by_part.setdefault(part, []).append((item[1], known[os.path.normpath(f"docs/{item[2]}")], item[3]))
    return by_part


def listing(title: str, entries: list[tuple[str, str, str]]) -> str:
    """Return the first page of a part."""
    links = [f"* [{name}](/{page}){description}" for name, page, description in entries]
    return "\n".join([f"# {title}", "", *links, "", tree([f"/{page}" for _, page, _ in entries])])


def tree(pages: list[str]) -> str:
    """Return a part of the navigation."""
    return "\n".join(["```{toctree}", ":hidden:", "", *(page.removesuffix(".md") for page in pages), "```\n"])


def gather(folder: Path) -> None:
    """Write all sources of the site."""
    sources, known = Sources(folder), pages()
    texts = {}
    for path, page in known.items():
        text = (ROOT / path).read_text("utf-8")
        if path.endswith(".ipynb"):
            text = notebook(text, page, sources)
        texts[page] = moved(text, path, page, known, sources)
        sources.write(page, texts[page])
    for name, text in reference.pages():
        sources.write(name, text)
    contents = parts(known)
    listed = {page for entries in contents.values() for _, page, _ in entries}
    top = []
    for title, entries in contents.items():
        top.append("zh/index.md" if title == "中文" else f"parts/{title.lower().replace(' ', '-')}.md")
        sources.write(top[-1], listing(title, entries))
        if title == "Reference":
            top.append("reference/index")
    tables = [page for page in texts if page.startswith("tables/")]
    rest = [page for page in texts if page not in {*listed, *tables, "index.md", "contents.md"}]
    sources.write("benchmarks.md", f"{texts['benchmarks.md']}\n{tree(tables)}")
    sources.write("contents.md", f"{texts['contents.md']}\n{tree(rest)}")
    sources.write("index.md", f"{texts['index.md']}\n{tree([*top, 'All pages <contents>'])}")
    sources.clean()


def main() -> int:
    """Build the site; return the exit code of Sphinx."""
    folder = Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT / "build/site"
    work = folder.with_name(folder.name + "-sources")
    logging.getLogger("dmtl").setLevel(logging.ERROR)  # Advice on the short runs behind the pictures is of no use here.
    gather(work)
    strict = ["--fail-on-warning", "--keep-going", "--quiet", "--write-all"]
    failed = sphinx([*strict, "-c", str(HERE), "-d", f"{work}-read", str(work), str(folder)])
    if not failed:
        print(f"The site is in {folder}; open {folder / 'index.html'}.")
    return failed


if __name__ == "__main__":
    sys.exit(main())
