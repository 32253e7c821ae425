"""Gives the built manual the layout of the repository, so that the same relative links work in both.

Each file or folder that a page links to becomes a page too. MkDocs reports the links whose target is missing.
"""

import re
from pathlib import Path
from posixpath import normpath

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

ROOT = Path(__file__).resolve().parents[1]
LINK_TARGET = re.compile(r"(?<=\]\()[^):#\s]+(?=[)#])")
IMAGES = (".png", ".svg")


def on_config(config: MkDocsConfig) -> None:
    config.nav = [{"Home": "README.md"}]
    for section in (ROOT / "docs/index.md").read_text(encoding="utf-8").split("\n## ")[1:]:
        links = [{title: normpath(f"docs/{page}")} for title, page in re.findall(r"\[(.+?)\]\((.+?)\)", section)]
        config.nav.append({section.partition("\n")[0]: links})


def on_files(files: Files, config: MkDocsConfig) -> Files:
    site = Files(file for file in files if file.src_dir != config.docs_dir)  # These are the theme's files.
    paths = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
    for path in paths:  # The list grows as links are found.
        name = str(path.relative_to(ROOT))
        if path.suffix in IMAGES:
            site.append(File.generated(config, name, abs_src_path=str(path)))
        elif path.suffix == ".md":
            site.append(File.generated(config, name, content=_follow_links(path, paths)))
        else:
            site.append(File.generated(config, f"{name}.md", content=_source_page(path)))
    return site


def _follow_links(page: Path, paths: list[Path]) -> str:
    """Add the page's link targets to `paths`. Return its text, in which links to source files lead to their pages."""

    def follow(link: re.Match[str]) -> str:
        target = (page.parent / link[0]).resolve()
        if target.exists() and target not in paths:
            paths.append(target)
        return f"{link[0].rstrip('/')}.md" if target.exists() and target.suffix not in (".md", *IMAGES) else link[0]

    return LINK_TARGET.sub(follow, page.read_text(encoding="utf-8"))


def _source_page(path: Path) -> str:
    if path.is_dir():
        text = "\n".join(sorted(each.name for each in path.iterdir() if each.name != "__pycache__"))
    else:
        text = path.read_text(encoding="utf-8")
    return f"# `{path.relative_to(ROOT)}`\n`````{path.suffix[1:]}\n{text}\n`````\n"
