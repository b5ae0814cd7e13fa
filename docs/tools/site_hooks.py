"""Hooks of MkDocs. The Markdown stays readable in a checkout, and these add what only the site can show."""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from python_reference import python_api, stubs_of

_EXAMPLE = re.compile(r"^\[[\w.-]+\]\((\.\./examples/[\w.-]+)\)$", re.M)
_LANGUAGES = {".py": "python", ".yaml": "yaml", ".service": "ini"}


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    """Let mkdocstrings render the Python API, and show each example whose link is alone on its line."""
    if not page.file.src_uri.startswith("docs/"):  # The search puts pages for contributors last.
        page.meta["search"] = {"boost": 0.1}
    if page.file.src_uri == "docs/reference/python.md":
        return "\n".join(python_api(_directive))

    def shown(link: re.Match[str]) -> str:
        path = Path(page.file.abs_src_path).parent / link[1]
        return f'```{_LANGUAGES[path.suffix]} title="{path.name}"\n{path.read_text()}```'

    return _EXAMPLE.sub(shown, markdown)


def _directive(path: str, thing: Any) -> Iterator[str]:
    if inspect.isclass(thing) or inspect.isfunction(thing):
        is_attribute = not path.endswith(f".{thing.__name__}")  # such as Client.quotas
        yield f"\n### {path}\n\n::: {f'{thing.__module__}.{thing.__name__}' if is_attribute else path}"
    if inspect.isclass(thing):
        stubs = stubs_of(thing)
        # mkdocstrings reads the source, where a method that `blocking` has made is only an assignment.
        derived = [name for name in stubs if f"{name} = blocking(" in inspect.getsource(thing)]
        yield f"    options: {{heading_level: 4, members: {[name for name in stubs if name not in derived]}}}"
        yield from (f"\n#### {name}\n\n```py\n{stubs[name]}\n```" for name in derived)
