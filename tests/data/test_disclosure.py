"""What a site with a file of its own tells the others before round 0, and what it keeps."""

import json
from concurrent.futures import ThreadPoolExecutor, wait
from functools import cached_property
from pathlib import Path
from threading import Barrier

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.collective import Collective
from dmtl.data.file import File
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from tests.support.commands import dmtl
from tests.support.planted import DATA, NUMBERS, TEXTS, find_planted, write_sites

pytest.importorskip("pandas", reason="tables are read by the optional package pandas")


@pytest.fixture(autouse=True)
def sites(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_sites(tmp_path)
    monkeypatch.setattr(cached_property, "__get__", cache_without_lock)


def cache_without_lock(self, instance, owner=None):
    """Python 3.11 holds one lock for all instances, so ranks in threads would wait for each other."""
    return self if instance is None else vars(instance).setdefault(self.attrname, self.func(instance))


def plan_apart(size=4, **settings):
    """Return the plan or the error of each rank, planned in a thread of its own, and all bytes that they exchanged."""
    barrier, facts, sent = Barrier(size), [b""] * size, []

    class ThreadCollective(Collective):
        def exchange(self, topic, fact):
            facts[self.rank] = fact
            sent.append(fact)
            barrier.wait(120)
            answers = [*facts]
            barrier.wait(120)
            return answers

    def work(rank):
        try:
            config = parse_config({"data": DATA, "topology": "complete", "force": True, **settings})  # For 'tiny'.
            planned = plan(config, seat=ThreadCollective(rank, size))
            planned.agree()
            planned.node(rank)
        except Exception as error:
            failed.append(rank)
            return error
        return planned

    failed = []
    with ThreadPoolExecutor(size) as pool:
        futures = [pool.submit(work, rank) for rank in range(size)]
        while not all(future.done() for future in futures):
            if failed and barrier.n_waiting + len(failed) == size:  # the others wait for ranks that have left
                barrier.abort()
            wait(futures, timeout=0.01)
    return [future.result() for future in futures], b"".join(sent)


def replace_in(path, old, new, count=1):
    Path(path).write_text(Path(path).read_text().replace(old, new, count))


@pytest.mark.parametrize(
    "algorithm", ["auto", "trace-norm", "laplacian", "nids", "fedavg-gossip", "mgda", "resilient-mtl", "ifca"]
)
def test_no_planted_value_is_sent_and_every_rank_has_the_data_of_the_simulation(algorithm):
    plans, sent = plan_apart(algorithm=algorithm)
    assert find_planted(sent) == []
    assert find_planted(repr([planned.pool.notes for planned in plans]).encode()) == []
    whole = plan(parse_config({"data": DATA, "topology": "complete", "algorithm": algorithm, "ranks": 4}))
    for rank, planned in enumerate(plans):
        assert (planned.data_identity, planned.absolute_method) == (whole.data_identity, whole.absolute_method)
        assert np.array_equal(planned.dataset(rank).x, whole.dataset(rank).x)
        assert np.array_equal(planned.dataset(rank).y, whole.dataset(rank).y)


def test_without_the_gate_the_planted_values_are_sent():
    _, sent = plan_apart(data=f"{DATA},min_count=1")
    planted = set(find_planted(sent))
    assert planted >= {*TEXTS}
    assert planted >= {*NUMBERS[:3]} or planted >= {*NUMBERS[3:6]}


def test_a_small_site_is_told_has_no_say_and_uses_the_scale_of_the_others():
    plans, _ = plan_apart()
    three = plan(parse_config({"data": DATA, "ranks": 3}))
    assert np.array_equal(plans[3].scaling(3)[0], three.scaling(0)[0])
    assert plans[3].units(3) == three.units(0)
    assert "fewer than min_count=3 training rows" in " ".join(plans[3].private_notes([3]))
    assert TEXTS[1] in " ".join(plans[2].private_notes([2]))
    assert plans[0].private_notes([0]) == []


def test_a_summary_needs_three_rows_for_each_parameter():
    data = plan(parse_config({"data": DATA, "ranks": 4, "test": 0}))._data
    assert [data.can_disclose(0, parameters) for parameters in (8, 9)] == [True, False]
    assert any("each of 9 parameters" in note for note in data.list_private_notes([0]))
    assert plan(parse_config({"data": f"{DATA},min_count=1", "ranks": 4}))._data.can_disclose(3, 100)


def test_rare_texts_are_pooled_and_a_column_of_them_is_refused():
    pool = plan(parse_config({"data": DATA, "ranks": 4})).pool
    assert pool.features == ("age", "weight", "ward=A", "ward=B")
    assert np.count_nonzero(pool.x[:, 2:].sum(axis=1) == 0) == 4
    for rank in range(4):
        Path(f"site{rank}/rows.csv").write_text("name,dose\n" + "".join(f"OKAPI {rank}{c},0.5\n" for c in "abcdef"))
    errors, sent = plan_apart(data=DATA.replace(",task=clinic", ""))
    assert all("drop=name" in str(error) for error in errors)
    assert find_planted(sent) == []


@pytest.mark.parametrize(
    ("old", "new", "kind"),
    [
        ("177.7531", "OKAPI", "column 'weight', row 1 is a text"),
        ("clinic,age,weight,ward,dose", "clinic,age,weight,ward,OKAPI", "has no column 'dose'"),
        ("clinic,age,weight", "clinic,OKAPI,OKAPI", "cannot be read"),
    ],
)
def test_others_learn_the_site_and_the_kind_of_a_fault_and_no_cell(old, new, kind):
    replace_in("site2/rows.csv", old, new)
    results, sent = plan_apart()
    assert "OKAPI" in str(results[2])
    assert results[2].public.startswith("rank 2")
    assert kind in results[2].public
    assert find_planted(sent + results[2].public.encode()) == []


def test_a_fault_that_all_ranks_have_is_no_secret():
    results, _ = plan_apart(data="file:nowhere.csv")
    assert all("there is no file" in str(error) and not hasattr(error, "public") for error in results)


def test_names_in_the_task_column_of_one_site_stay_there():
    replace_in("site2/rows.csv", "west", "OKAPI")
    errors, sent = plan_apart()
    assert {str(error).partition(" in ")[0] for error in errors} == {"rank 2 finds other tasks"}
    assert find_planted(sent + repr(errors).encode()) == []


def read_targets(*sites, **settings):
    for rank, targets in enumerate(sites):
        Path(f"{rank}.csv").write_text("x,y\n" + "".join(f"{row}.5,{y}\n" for row, y in enumerate(targets)))
    return File("{rank}.csv", **settings).load(len(sites), 0)


def test_rare_targets_are_classes_only_where_that_tells_nothing():
    assert read_targets("00001", "00010").kinds == ("0", "1")
    assert read_targets("aaabbb", "aaab").y.tolist() == [0, 0, 0, 1, 1, 1, 0, 0, 0, 1]
    assert read_targets([4137, 3169], [52, 61, 70]).classes == 0
    assert read_targets("0001112", "000111", classes=3).y.max() == 2
    for rare in (("aaabbbc", "aaabbb"), ("0001112", "000111")):
        with pytest.raises(ConfigError, match=r"'0.csv' has a value of the target 'y' that no site has in 3 rows"):
            read_targets(*rare)


def test_check_shows_a_site_what_it_would_send():
    done = dmtl("check", "--json", "--data", DATA.replace("{rank}", "2") + ",drop=weight", "--ranks", "3")
    assert done.code == 0, done.stderr
    (section,) = [lines for title, lines in json.loads(done.stdout).items() if "sends" in title]
    assert section["sites"]["west"]["texts"] == {"ward": {"named": ["A", "B"], "withheld": 1}}
    assert "3: 2 rows, 1 for training; too few" in dmtl("check", "--data", DATA, "--ranks", "4").stdout
    assert "tiny: 2 rows, 1 for training; too few" in dmtl("check", "--data", DATA.replace("{rank}", "3")).stdout
