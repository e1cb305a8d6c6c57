"""A table in any dialect, divided among sites in any way, gives the pool and the predictions of the clean table."""

from __future__ import annotations

import csv
import gzip
import io
import threading
import unicodedata
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.collective import Collective, OwnRanks
from dmtl.data.file import File
from dmtl.data.tables import delimited
from tests.support.commands import dmtl

pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

SITES = ("NA", "New York", "Zürich")
HEADER = ("task", "weight", "cost", "dose", "code", "ward", "smoker", "id", "y")
SETTINGS = {"categories": "onehot", "missing": "mean", "drop": "id"}
SPEC = "".join(f",{key}={value}" for key, value in SETTINGS.items())


def clean_rows(rng, classes):
    """Rows in which one site has only codes that look like numbers, and one lacks a class and a category."""
    rows = []
    for number, site in enumerate(SITES):
        for row in range(int(rng.integers(8, 14))):
            weight, cost = round(float(rng.normal(0, 3000)), 1) + 0.25, int(rng.integers(1, 40_000))
            dose = None if row == 5 else int(rng.integers(1001, 9999)) / 1000
            code = ("01", "02", "9X")[row % (3 if number == 0 else 2)]
            ward = ("None", "Süd, alt", "inner")[row % (3 if number else 2)]
            y = ("None", "Mild", "Sévère")[row % (2 + number % 2)] if classes else round(float(rng.normal()), 3)
            rows.append([site, weight, cost, dose, code, ward, bool(row % 3), f"{len(rows):04}", y])
    return rows


def write_clean(path, header, rows):
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows([header, *rows])
    return path


def write_odd(rng, stem, header, rows, reorder=True):
    """Write rows as some person or program might; return the file."""

    def pick(*options):
        return options[rng.integers(len(options))]

    separator, form, pad, gap = (
        pick(",", ";", "\t", "|"),
        pick("NFC", "NFD"),
        pick("", " "),
        pick("", "NA", "?", "#N/A"),
    )
    decimal = pick(".", ",") if separator in ",;" else "."
    thousands, truths = pick("", "\u00a0", "'", "," if decimal == "." else "."), pick(str, str.upper, str.lower)

    def cell(value):
        if value is None or isinstance(value, bool):
            return gap if value is None else truths(str(value))
        if isinstance(value, str):
            return unicodedata.normalize(form, value) + pad
        return f"{value:_}".replace(".", decimal).replace("_", thousands)

    order = rng.permutation(len(header)) if reorder else range(len(header))
    names = [pick(str, str.upper)(name) if reorder else name for name in header]
    table = [[names[column] + pad for column in order], *([cell(row[column]) for column in order] for row in rows)]
    blank = [""] * len(header)
    table.insert(int(rng.integers(2, len(table))), pick(blank, [], table[0]))
    table += pick([], [blank, blank], [["Total", *blank[1:]]], [[], ["Source: our records"]])
    table = pick([], [["Report, 2024", *blank[1:]], blank], [["# exported today"]], [["Site", "7"], []]) + table
    before, after = pick([], [""]), pick([], [""])
    text = io.StringIO()
    writer = csv.writer(text, delimiter=separator, quoting=pick(0, 1), lineterminator=pick("\n", "\r\n", "\r"))
    writer.writerows(before + row + after for row in table)
    content = (pick("", f"sep={separator}\n") + text.getvalue()).encode(pick("utf-8", "utf-8-sig", "utf-16"))
    path = stem.with_name(stem.name + pick(".csv", ".CSV", ".tsv", ".csv.gz"))
    path.write_bytes(gzip.compress(content) if path.suffix == ".gz" else content)
    return path


def written(folder, seed):
    """Return the clean table, the same as one odd file, and as a folder with a dialect for each site."""
    rng = np.random.default_rng(seed)
    rows = clean_rows(rng, classes=seed % 2)
    (folder / "sites").mkdir()
    for number, site in enumerate(SITES):  # the first file decides the order and the spelling of the features
        own = [row[1:] for row in rows if row[0] == site]
        write_odd(rng, folder / "sites" / site, HEADER[1:], own, reorder=number > 0)
    whole = write_odd(rng, folder / "whole", HEADER, rows, reorder=False)
    return write_clean(folder / "clean.csv", HEADER, rows), whole, folder / "sites"


class Threads(Collective):
    """Processes as threads."""

    def __init__(self, rank, barrier, board):
        super().__init__(rank, barrier.parties)
        self._barrier, self.board = barrier, board

    def exchange(self, topic, fact):
        self.board[topic, self.rank] = fact
        self._barrier.wait(60)
        return [self.board[topic, rank] for rank in range(self.size)]


def own_pools(source, processes, arranged=list, board=None):
    """Return the pool of each process; ``processes`` has that of each rank."""
    barrier, board = threading.Barrier(max(processes) + 1), {} if board is None else board

    def load(process):
        try:
            return source.load_ranks(OwnRanks(Threads(process, barrier, board), np.array(processes)), arranged)
        except ConfigError:
            barrier.abort()
            raise

    with ThreadPoolExecutor(barrier.parties) as threads:
        started = [threads.submit(load, process) for process in range(barrier.parties)]
    errors = [one.exception() for one in started if one.exception()]
    if errors:
        raise min(errors, key=lambda error: isinstance(error, threading.BrokenBarrierError))
    return [one.result() for one in started]


def rows_of(pool, task):
    own = pool.task == pool.labels.index(task)
    return pool.features, pool.kinds, pool.x[own].tobytes(), pool.y[own].tobytes()


@pytest.mark.parametrize("seed", [*range(12), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(12, 39))])
def test_one_process_and_many_read_the_clean_table(seed, tmp_path, monkeypatch):
    clean, *odd = written(tmp_path, seed)
    expected = File(str(clean), **SETTINGS).load(0, 0)
    codes = ("code=01", "code=02", "code=9X", "ward=None", "ward=Süd, alt", "ward=inner")
    assert expected.features == ("weight", "cost", "dose", *codes, "smoker")
    if seed % 3 == 0:  # so that a column has another type in each part of the file
        monkeypatch.setattr(delimited, "CHUNK_CELLS", 0)
        monkeypatch.setattr(delimited, "MIN_CHUNK_ROWS", 7)
    processes = [0, 1, 2] if seed % 4 < 2 else [0, 1, 0]
    for path in odd:
        source = File(str(path), **SETTINGS)
        whole, own = source.load(0, 0), own_pools(source, processes)
        assert whole.labels == SITES
        for site, process in zip(SITES, processes, strict=True):
            assert rows_of(whole, site) == rows_of(own[process], site) == rows_of(expected, site)
        assert sum(len(pool.y) for pool in own) == len(expected.y)
        assert all(pool.schema == whole.schema for pool in own)


@pytest.mark.parametrize(("unnamed", "is_accepted"), [(5, True), (123, True), (124, False)])
def test_one_process_and_many_agree_on_rows_without_a_task(unnamed, is_accepted, tmp_path):
    tasks = np.repeat(["a", "b", "c", "d", ""], [40, 40, 40, 4, unnamed])
    lines = [f"{task},{row},{row % 7}.5" for row, task in enumerate(tasks)]
    (tmp_path / "rows.csv").write_text("\n".join(["task,x,y", *lines]))
    source = File(str(tmp_path / "rows.csv"), missing="shrunk")
    if is_accepted:
        whole = source.load(0, 0)
        for task, pool in zip("abcd", own_pools(source, [0, 1, 2, 3]), strict=True):
            assert rows_of(pool, task) == rows_of(whole, task)
            assert pool.notes == whole.notes
    else:
        for read in (lambda: source.load(0, 0), lambda: own_pools(source, [0, 1, 2, 3])):
            with pytest.raises(ConfigError, match="is empty"):
                read()


def predictions(run, data):
    done = dmtl("predict", str(run), "--data", str(data))
    assert done.code == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 6))])
def test_predictions_are_those_of_the_clean_table(seed, tmp_path):
    clean, whole, sites = written(tmp_path, seed)
    for name, data in (("clean", clean), ("odd", sites)):
        done = dmtl("run", "-q", "--data", f"{data}{SPEC}", "--rounds", "3", "--out", str(tmp_path / name))
        assert done.code == 0, done.stderr
    expected = predictions(tmp_path / "clean", clean)
    assert [row["id"] for row in csv.DictReader(expected.splitlines())][:2] == ["0000", "0001"]
    for data in (whole, f"file:{sites}{SPEC}"):
        assert predictions(tmp_path / "clean", data) == expected
    assert predictions(tmp_path / "odd", sites) == predictions(tmp_path / "odd", clean) == expected


def test_ranks_tell_each_other_no_number_of_a_row(tmp_path):
    rows = [[site, 1234.5 + row, 7000 + 100 * number + row] for number, site in enumerate("ab") for row in range(15)]
    board = {}
    own_pools(File(str(write_clean(tmp_path / "t.csv", ("task", "a", "y"), rows))), [0, 1], board=board)
    said = b"".join(board.values())
    for value in (value for row in rows for value in row[1:]):
        assert np.array(value, ">f8").tobytes() not in said
        assert f"{value:.1f}".encode() not in said


def test_chosen_tasks_have_the_categories_and_classes_of_all(tmp_path):
    source = File(str(written(tmp_path, 1)[2]), **SETTINGS)
    own = own_pools(source, [0, 1], arranged=lambda names: [names[2], names[1]])
    assert [len(np.unique(pool.task)) for pool in own] == [1, 1]
    assert rows_of(own[0], SITES[2]) == rows_of(source.load(0, 0), SITES[2])


def test_the_rank_that_has_a_doubtful_cell_names_it(tmp_path):
    for site, ward in (("p", "inner"), ("q", "Inner")):
        write_clean(tmp_path / f"{site}.csv", ("ward", "y"), [["outer", 0.5], [ward, 1.5]])
    with pytest.raises(ConfigError, match=r"\.csv', column 'ward', row 2 is '.nner', and other rows have '.nner'"):
        own_pools(File(str(tmp_path), categories="onehot"), [0, 1])
