"""The choice among tasks whose names are numbers."""

import pytest

import dmtl


def plan_sites(folder, first, tasks):
    rows = [f"{site},{row / 7},{site + row**2 / 3}" for site in range(first, first + 8) for row in range(9)]
    (folder / "sites.csv").write_text("\n".join(["site,x,y", *rows]))
    return dmtl.plan(dmtl.load({"data": f"file:{folder / 'sites.csv'},target=y,task=site", "tasks": tasks}))


@pytest.mark.parametrize(
    ("first", "tasks", "expected", "is_explained"),
    [
        (1, "1,2,4,6", "2 3 5 7", True),
        (1, "0-2", "1 2 3", False),
        (0, "1,2,4", "1 2 4", False),
        (1, "6-8", "6 7 8", False),
        (101, "106,101-103", "106 101 102 103", False),
    ],
)
def test_numbers_are_positions_unless_they_can_only_be_names(tmp_path, first, tasks, expected, is_explained):
    plan = plan_sites(tmp_path, first, tasks)
    assert [*plan.pool.labels] == expected.split()
    notes = [text for text in plan.inferences if "positions" in text]
    assert len(notes) == is_explained
    assert all("2, 3, 5" in text and "give 0,1,3,5." in text for text in notes)


@pytest.mark.parametrize("tasks", ["0,101", "101,101", "103-101", "101-999999999999"])
def test_a_list_that_is_neither_positions_nor_names_is_refused(tmp_path, tasks):
    with pytest.raises(dmtl.ConfigError, match="Allowed"):
        plan_sites(tmp_path, 101, tasks)
