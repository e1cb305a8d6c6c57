"""The report of an unfinished study does not pass off the attacks so far as the worst."""

import csv
import json
import shutil

import pytest

from tests.support.commands import dmtl

STUDY = (
    "study --data synthetic:clusters=1,spread=0.1 --ranks 8 --topology complete --rounds 30 --seeds 4 --jobs 1 "
    "--byzantine 1 --over screen=krum,average --over attack=alie,sign-flip:3"
)


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    folder = tmp_path_factory.mktemp("whole")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dmtl.study._outputs.write_table_figure", lambda *_, **__: None)
        dmtl(*STUDY.split(), "--out", str(folder))
    return folder


def copy_without(whole, folder, **labels):
    shutil.copy(whole / "study.json", folder)
    runs = json.loads((whole / "study.json").read_text())["runs"]
    lines = (whole / "runs.jsonl").read_text().splitlines(keepends=True)
    kept_lines = [line for line in lines if not labels.items() <= runs.get(json.loads(line)["key"], {}).items()]
    (folder / "runs.jsonl").write_text("".join(kept_lines))


def report(folder, form):
    return dmtl("report", str(folder), "--rows", "screen", "--worst", "attack", "--format", form).stdout


@pytest.mark.parametrize(("labels", "count"), [({}, 4), ({"seed": 3}, 1)])
def test_a_cell_with_missing_attacks_says_so_and_has_no_star(whole, tmp_path, labels, count):
    copy_without(whole, tmp_path, screen="average", attack="sign-flip:3", **labels)
    cells = {cell["screen"]: cell for cell in csv.DictReader(report(tmp_path, "csv").splitlines())}
    assert (cells["average"]["missing"], cells["krum"]["missing"]) == (str(count), "0")
    assert {cell["best"] for cell in cells.values()} == {"0"}
    assert json.loads(report(tmp_path, "json"))["cells"][1]["missing"] == count
    if count == 1:
        dmtl("report", str(tmp_path), "--rows", "screen", "--worst", "attack", "--html")
    texts = [report(tmp_path, form) for form in ("text", "markdown", "latex")]
    texts += [page.read_text() for page in tmp_path.glob("*.html")]
    assert all(f"{count} run{'s' * (count > 1)} missing" in text for text in texts)


def test_a_finished_study_has_no_such_mark(whole):
    assert "missing" not in report(whole, "csv") + report(whole, "text")
