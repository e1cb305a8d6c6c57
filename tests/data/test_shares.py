"""Processes that all have one table parse a share each, and end with the rows and the errors of one process."""

from __future__ import annotations

import csv
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.data.collective import OwnRanks, Recalled
from dmtl.data.file import File
from dmtl.data.tables import _byte_ranges, _parquet, _shares, own
from tests.data.test_dialects import SETTINGS, SITES, Threads, rows_of, written
from tests.support import commands
from tests.support.sites import draw_sites

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
parquet = pytest.importorskip("pyarrow.parquet", reason="Parquet is read by the optional package pyarrow")

REMARKS = ["plain", "two\nlines", 'a "quoted", word\n\nand more', "\nbegins with a break", 'ends with one"\n', "Süd"]


class Delivering(Threads):
    delivers = True

    def deliver(self, topic, messages):
        return [sent[self.rank] for sent in self.exchange(topic, messages)]


@pytest.fixture(autouse=True)
def divide_small_tables(monkeypatch):
    monkeypatch.setattr(_shares, "_MIN_TABLE_BYTES", 1)


@pytest.fixture
def forbid_whole_reading(monkeypatch):
    monkeypatch.delattr(own, "read_file_tables")


@pytest.fixture
def table():
    return draw_sites(8, 25).sample(frac=1, random_state=0).reset_index(drop=True)


def make_source(path, **settings):
    return File(str(path), task="site", target="dose", categories="onehot", missing="shrunk", **settings)


def load_together(sources, tasks=8, board=None, kind=Delivering):
    """Return the ranks and the pool of each process, which reads one of the sources."""
    barrier = threading.Barrier(len(sources))
    board = {} if board is None else board

    def load(process):
        ranks = OwnRanks(kind(process, barrier, board), np.arange(tasks) % len(sources))
        try:
            return ranks, sources[process].load_ranks(ranks, lambda names: [*names[:tasks]])
        except Exception:
            barrier.abort()
            raise

    with ThreadPoolExecutor(len(sources)) as threads:
        futures = [threads.submit(load, process) for process in range(len(sources))]
    if errors := [future.exception() for future in futures if future.exception()]:
        raise min(errors, key=lambda error: isinstance(error, threading.BrokenBarrierError))
    return [future.result() for future in futures]


def assert_as_one_process(source, processes, tasks=8):
    whole = source.load(0, 0)
    for ranks, pool in load_together([source] * processes, tasks):
        assert (pool.labels, pool.schema) == (whole.labels[:tasks], whole.schema)
        assert {*pool.task} == {*ranks.ranks}
        for rank in ranks.ranks:
            assert rows_of(pool, pool.labels[rank]) == rows_of(whole, pool.labels[rank])


@pytest.mark.usefixtures("forbid_whole_reading")
@pytest.mark.parametrize("processes", [2, 5, 8])
@pytest.mark.parametrize(
    "dialect",
    [{}, {"lineterminator": "\r\n", "encoding": "utf-8-sig"}, {"sep": ";", "quoting": csv.QUOTE_ALL}],
)
def test_interleaved_tasks_with_quoted_line_breaks(table, tmp_path, processes, dialect):
    table.insert(processes % 4, "remark", np.random.default_rng(processes).choice(REMARKS, len(table)))
    table.to_csv(tmp_path / "rows.csv", index=False, **dialect)
    assert_as_one_process(make_source(tmp_path / "rows.csv"), processes)


@pytest.mark.usefixtures("forbid_whole_reading")
@pytest.mark.parametrize("tasks", [8, 5], ids=["all tasks", "some tasks"])
def test_what_one_share_finds_holds_for_all(table, tmp_path, tasks):
    table["code"] = ["7"] * 110 + ["08"] * 10 + ["9"] * 50 + ["9X"] * 30
    table.loc[150, "site"] = None
    table.loc[190, "age"] = np.nan
    table.loc[table.site == "s7", "ward"] = "c"
    table.to_csv(tmp_path / "rows.csv", index=False)
    assert_as_one_process(make_source(tmp_path / "rows.csv"), 4, tasks)


@pytest.mark.parametrize("seed", range(8))
def test_odd_dialects(seed, tmp_path):
    assert_as_one_process(File(str(written(tmp_path, seed)[1]), **SETTINGS), 3, len(SITES))


def test_a_boundary_inside_a_cell_is_noticed(table, tmp_path, monkeypatch):
    monkeypatch.setattr(_byte_ranges, "_WINDOW_BYTES", 1)
    table["remark"] = "none"
    table.loc[110, "remark"] = "s0,1.5,a,2.5,none\n" * 300 + "end"
    table.to_csv(tmp_path / "rows.csv", index=False)
    assert_as_one_process(make_source(tmp_path / "rows.csv", drop="remark"), 2)


@pytest.mark.parametrize("row", ["s1,6O.5,a,3.5,x", "s1,60.5,a,inf,x", "s1,60.5,a,3.5,x,9", "s1,60.5,a,3.5,x,,9"])
def test_a_fault_is_named_as_by_one_process(table, tmp_path, row):
    table["remark"] = "two\nlines"
    text = f"A title\n{table[:170].to_csv(index=False)}\n\n{row}\n{table[170:].to_csv(index=False, header=False)}"
    (tmp_path / "rows.csv").write_text(text)
    source = make_source(tmp_path / "rows.csv")
    with pytest.raises(ConfigError, match=r"row 173|line \d") as alone:
        source.load(0, 0)
    with pytest.raises(ConfigError) as together:
        load_together([source] * 3)
    assert str(together.value) == str(alone.value)


@pytest.mark.usefixtures("forbid_whole_reading")
@pytest.mark.parametrize(("group_rows", "shift_rows"), [(16, 100), (200, 100), (200, 0)])
@pytest.mark.parametrize("layout", ["file", "parts", "partitions"])
def test_parquet_keeps_its_types(table, tmp_path, monkeypatch, layout, group_rows, shift_rows):
    monkeypatch.setattr(_parquet, "_SHIFT_ROWS", shift_rows)
    monkeypatch.setattr(_parquet, "_BATCH_ROWS", 90)
    table["flag"] = (table.age > 60).astype(object).mask(table.index == 190)
    table["code"] = pandas.Categorical(4 - table.index // 50)
    path = tmp_path / "rows.parquet"
    if layout == "parts":
        path.mkdir()
        for number, part in enumerate([table[:30], table[30:30], table[30:]]):
            part.to_parquet(path / f"part-{number}.parquet", row_group_size=group_rows, index=False)
    else:
        table.to_parquet(path, row_group_size=group_rows, partition_cols=["ward"] if layout == "partitions" else None)
    assert_as_one_process(make_source(path), 3)
    assert_as_one_process(make_source(path, formula="dose ~ age + ward + code + flag"), 3)


def test_each_row_group_is_read_once(table, tmp_path, monkeypatch):
    table.to_parquet(tmp_path / "rows.parquet", row_group_size=20)
    groups = []
    iterate = parquet.ParquetFile.iter_batches

    def note(file, size, row_groups, columns):
        groups.append(row_groups)
        return iterate(file, size, row_groups=row_groups, columns=columns)

    monkeypatch.setattr(parquet.ParquetFile, "iter_batches", note)
    load_together([make_source(tmp_path / "rows.parquet")] * 3)
    assert sorted(groups) == [[0, 1, 2], [3, 4, 5, 6], [7, 8, 9]]


def test_no_name_or_row_goes_to_a_process_that_repeats_the_proof_of_another(table, tmp_path):
    class Echoing(Delivering):
        def exchange(self, topic, fact):
            answers = super().exchange(topic, fact)
            return [answers[0]] * self.size if topic == "proof of the table" else answers

    table.to_csv(tmp_path / "all.csv", index=False)
    table[:100].to_csv(tmp_path / "some.csv", index=False)
    board = {}
    with pytest.raises(ConfigError, match="different rows"):
        load_together([make_source(tmp_path / "all.csv"), make_source(tmp_path / "some.csv")], 8, board, Echoing)
    assert {topic for topic, _ in board} == {"proof of the table", "tasks", "copy of the table"}


def test_no_row_moves_if_one_process_names_its_own_copy(table, tmp_path):
    table.to_csv(tmp_path / "rows-1.csv", index=False)
    board = {}
    load_together([make_source(tmp_path / "rows-1.csv"), make_source(tmp_path / "rows-{rank}.csv")], 2, board)
    assert ("rows of the table", 0) not in board


def test_damaged_rows_are_refused(table, tmp_path):
    class Damaging(Delivering):
        def deliver(self, topic, messages):
            return super().deliver(topic, [message.replace(b"<f8", b"<f4") for message in messages])

    table.to_csv(tmp_path / "rows.csv", index=False)
    with pytest.raises(ConfigError, match="process 0 has sent rows that cannot be read"):
        load_together([make_source(tmp_path / "rows.csv")] * 2, kind=Damaging)


def test_a_rank_that_returns_reads_its_rows_alone(table, tmp_path):
    table.to_csv(tmp_path / "rows.csv", index=False)
    source = make_source(tmp_path / "rows.csv")
    ranks, pool = load_together([source] * 8)[3]
    assert rows_of(source.load_ranks(OwnRanks(Recalled(ranks.answers(), 3)), list), "s3") == rows_of(pool, "s3")


def run_without_reading_whole_files(*arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(own, "read_file_tables")
        return commands.dmtl(*arguments)


@pytest.mark.mpi
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_mpi_processes_fit_as_one_does(tmp_path, shared_job):
    path = tmp_path / "rows.csv"
    draw_sites(8, 2500).sample(frac=1, random_state=0).to_csv(path, index=False)
    fit = ("fit", str(path), "--target", "dose", "--task", "site", "--folds", "0")
    shared_job(3, run_without_reading_whole_files, *fit, "--out", str(tmp_path / "model"))
    assert dmtl.load(tmp_path / "model").summary() == dmtl.fit(path, "dose", "site", folds=0).summary()
