"""The manual's table of the features that each entry point supports."""

from dmtl.runtime.abilities import (
    MPI,
    NO_FOLDER,
    ONE_PROCESS,
    OWN_LOOP,
    SEVERAL_TASKS,
    TCP,
    WITHOUT_ULFM,
    Feature,
    is_feature_supported,
)

RESTRICTIONS_BY_ENTRY_POINT = {
    "`run`": (ONE_PROCESS,),
    "`mpirun`": (MPI, WITHOUT_ULFM),
    "with ULFM": (MPI,),
    "several tasks a process": (MPI, SEVERAL_TASKS, WITHOUT_ULFM),
    "`launch`": (TCP,),
    "`study`, `simulate`, estimators": (ONE_PROCESS, NO_FOLDER),
    "`join`": (OWN_LOOP, MPI, WITHOUT_ULFM),
    "`spawn`": (OWN_LOOP, ONE_PROCESS),
}
"""Maps each entry point in the manual's table to the unsupported features that its runs are checked against."""


def format_feature_table() -> str:
    """Return a Markdown table of the features that each entry point supports."""
    rows = [
        [
            feature.value,
            *(
                "yes" if is_feature_supported(restrictions, feature) else "no"
                for restrictions in RESTRICTIONS_BY_ENTRY_POINT.values()
            ),
        ]
        for feature in Feature
    ]
    return "\n".join(
        f"| {' | '.join(row)} |"
        for row in (["setting", *RESTRICTIONS_BY_ENTRY_POINT], ["---"] * (len(RESTRICTIONS_BY_ENTRY_POINT) + 1), *rows)
    )
