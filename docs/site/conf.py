"""Settings of Sphinx. ``build.py`` gathers the pages and starts it."""

import inspect
import re
import sys
from pathlib import Path

from docutils import nodes
from latex2mathml.converter import convert
from sphinx.application import Sphinx
from sphinx.search.en import SearchEnglish

HERE = Path(__file__).parent
sys.path.insert(0, str(HERE))

import notation  # noqa: E402

import dmtl  # noqa: E402
from dmtl.core._component import default  # noqa: E402

project = "dmtl"
project_copyright = "the authors of dmtl"
version = release = dmtl.__version__
language = "en"

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_copybutton"]
myst_enable_extensions = ["dollarmath", "colon_fence", "attrs_block", "deflist"]
myst_heading_anchors = 4
nitpicky = False
highlight_language = "console"
autodoc_typehints = "none"
autodoc_member_order = "bysource"
autodoc_default_options = {"members": True, "special-members": "__call__"}
autodoc_inherit_docstrings = False
napoleon_google_docstring = False
napoleon_use_ivar = True
napoleon_use_rtype = False
default_role = "py:obj"
add_module_names = False
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = "dmtl"
html_static_path = [str(HERE / "static")]
html_css_files = ["site.css"]
html_math_renderer = "mathml"
html_copy_source = html_show_sourcelink = False
html_last_updated_fmt = None
templates_path: list[str] = []


def _mathml(translator, node, display="inline"):
    """Write a formula as MathML, which browsers typeset by themselves: no script, no network."""
    written = convert(node.astext(), display=display)
    translator.body.append(written.replace("<mo>&#x02016;</mo>", '<mo stretchy="false">&#x02016;</mo>'))  # norms
    raise nodes.SkipNode


def _displayed(translator, node):
    translator.body.append('<div class="formula">')
    try:
        _mathml(translator, node, "block")
    finally:
        translator.body.append("</div>")


def _formula(name, rawtext, text, lineno, inliner, options=None, content=None):
    """The role ``formula``: the plain notation of docstrings."""
    typeset = f'<span class="formula">{notation.html(text)}</span>'
    return [nodes.raw(rawtext, typeset, format="html")], []


class Search(SearchEnglish):
    """English words, and pairs of Chinese characters, because Chinese has no spaces between its words."""

    def split(self, input):
        """Return the words of a text."""
        words = super().split(input)
        chinese = [word for word in words if "\u4e00" <= word[0] <= "\u9fff"]
        return words + [word[index : index + 2] for word in chinese for index in range(len(word) - 1)]


def _name_language(app, page, template, context, tree):
    """Name the language of the Chinese pages, or browsers take the Japanese forms of their characters."""
    if page.startswith("zh/"):
        context["language"] = "zh-CN"


def _get_member(cls, name, *fallback):
    """Present a ``default`` as a property. On its class it would look like a missing attribute."""
    member = inspect.getattr_static(cls, name, None)
    return property(member.get) if isinstance(member, default) else getattr(cls, name, *fallback)


def _skip_member(app, what, name, member, skip, options):
    """Leave out the setters that scikit-learn generates, and fields that the class already describes."""
    is_tuple_field = type(member).__name__ == "_tuplegetter"
    return True if is_tuple_field or name.endswith("_request") else None


def _escape_types(app, what, name, documented, options, lines):
    """Keep a name such as ``n_features_in_`` in the shape of an array from being read as a link."""
    lines[:] = [re.sub(r"(?<=\w)_(?=[,)])", r"\\_", line) if " : " in line else line for line in lines]


def setup(app: Sphinx) -> None:
    """Add what the pages need."""
    app.add_html_math_renderer("mathml", (_mathml, None), (_displayed, None))
    app.add_role("formula", _formula)
    app.add_search_language(Search)
    app.connect("html-page-context", _name_language)
    app.add_autodoc_attrgetter(type, _get_member)
    app.connect("autodoc-process-docstring", _escape_types, priority=100)
    app.connect("autodoc-skip-member", _skip_member)
