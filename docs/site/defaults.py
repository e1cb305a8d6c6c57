"""Write the table of default methods into docs/choices.md, from the rows by which the planner chooses."""

import re
from pathlib import Path

from dmtl.planner.methods.method_table import ROWS

PAGE = Path(__file__).parents[1] / "choices.md"
HEAD = "| the first condition that holds | method | because |\n|---|---|---|\n"


def write_page() -> str:
    """Return the text of the page, with the present rows in its table."""
    rows = "".join(f"| {row.condition} | `{row.method}` | {format_reason(row.reason)} |\n" for row in ROWS)
    before, head, after = PAGE.read_text("utf-8").partition(HEAD)
    if not head:
        raise ValueError(f"{PAGE} has no table of default methods. Restore its head: {HEAD}")
    return before + head + rows + after[after.index("\n\n") + 1 :]


def format_reason(reason: str) -> str:
    """Return a reason with its methods and options set as code."""
    return re.sub(r"--stop gap", r"`\g<0>`", reason).replace("'", "`")


if __name__ == "__main__":
    PAGE.write_text(write_page(), "utf-8")
