"""The named benchmarks: their readers, their cache, and downloads from a server on this machine."""

import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import numpy as np
import pytest

import dmtl
import dmtl.data
from dmtl.data._published import PUBLISHED_SETS
from dmtl.settings.config import parse_config
from tests.support.commands import dmtl as command
from tests.support.published import TASK, draw_set, expect_file, fill_cache

LOSSES = {"landmine": "logistic", "wisdm": "softmax"}


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DMTL_CACHE", str(tmp_path / "cache"))


@pytest.fixture
def server(monkeypatch):
    """A server on loopback in place of the real one. It has ``files`` by their paths, and notes ``requests``."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.server.requests.append(self.path)
            content = self.server.files.get(self.path[1:])
            self.send_response(200 if content else 404)
            self.end_headers()
            self.wfile.write(content or b"")

        def log_message(self, *arguments):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as local:
        local.files = {}
        local.requests = []
        monkeypatch.setattr("dmtl.data._published._SERVER", f"http://127.0.0.1:{local.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        thread = threading.Thread(target=local.serve_forever, args=(0.01,))
        thread.start()
        yield local
        local.shutdown()
        thread.join()


def publish(server, monkeypatch, name):
    content, x, y = draw_set(name)
    source = expect_file(monkeypatch, name, content)
    server.files[source.location] = content
    return source, x, y


@pytest.mark.parametrize("name", PUBLISHED_SETS)
def test_a_fetched_set_has_the_rows_of_its_file_and_a_rank_for_each_task(name, server, monkeypatch):
    source, x, y = publish(server, monkeypatch, name)
    for _ in range(2):
        done = command("fetch", name)
        assert done.code == 0, done.stderr
        assert all(part in done.stdout for part in (str(source.path), source.authors, source.terms))
    assert len(server.requests) == 1
    run = dmtl.plan(parse_config({"data": name}))
    for found, expected in zip((run.pool.x, run.pool.y, run.pool.task), (x, y, TASK), strict=True):
        np.testing.assert_array_equal(found, expected)
    assert run.config.task["name"] == LOSSES.get(name, "least-squares")
    assert (run.config.partition, run.topology.size) == ({"name": "natural"}, 4)
    assert command("run", "--data", name, "--rounds", "3", "--out", "run").code == 0
    assert f"dmtl fetch {name}" in " ".join(command("show", name).stdout.split())


def test_a_run_never_downloads_and_names_both_ways_to_the_file(server, monkeypatch):
    source, *_ = publish(server, monkeypatch, "school")
    for verb in (["run"], ["check"], ["study", "--over", "algorithm=local"]):
        done = command(*verb, "--data", "school")
        assert done.code == 2
        assert all(
            part in " ".join(done.stderr.split()) for part in ("dmtl fetch school", source.url, str(source.path))
        )
    assert not server.requests


def test_a_damaged_file_is_refused_by_a_run_and_replaced_by_fetch(server, monkeypatch):
    source, *_ = publish(server, monkeypatch, "landmine")
    source.path.parent.mkdir()
    source.path.write_bytes(server.files[source.location][:-1])
    with pytest.raises(dmtl.ConfigError, match="SHA-256 is not the published one"):
        dmtl.simulate("ring", data="landmine", algorithm="local")
    assert dmtl.data.fetch("landmine").read_bytes() == server.files[source.location]


@pytest.mark.parametrize(("content", "reason"), [(b"<html>", "does not have the SHA-256"), (None, "404")])
def test_a_failed_download_leaves_no_file_and_names_the_way_out(content, reason, server, monkeypatch):
    source, *_ = publish(server, monkeypatch, "wisdm")
    server.files[source.location] = content
    with pytest.raises(dmtl.ConfigError, match=f"{reason}.* by hand"):
        dmtl.data.fetch("wisdm")
    assert not [*source.path.parent.iterdir()]


def test_a_file_that_was_put_there_by_hand_needs_no_download(server, tmp_path, monkeypatch):
    _, y = fill_cache(monkeypatch, tmp_path, "parkinsons")
    assert dmtl.data.fetch("parkinsons") == tmp_path / "parkinsons_updrs.data"
    assert not server.requests
    pool = dmtl.data.Parkinsons(score="motor").load(0, 0)
    np.testing.assert_array_equal(pool.y, y / 2)
    assert (pool.labels, pool.features[:3]) == (("1", "2", "3", "4"), ("age", "sex", "test_time"))


def test_a_folder_of_the_users_keeps_its_meaning_although_it_has_the_name_of_a_set(tmp_path):
    (tmp_path / "school").mkdir()
    for task in "ab":
        (tmp_path / "school" / f"{task}.csv").write_text("x,y\n1,0.5\n2,1.5\n3,2.5\n4,3\n")
    assert dmtl.plan(parse_config({"data": "school"})).pool.labels == ("a", "b")


def test_results_under_the_name_of_a_set_do_not_hide_it(tmp_path, monkeypatch):
    fill_cache(monkeypatch, tmp_path, "school")
    for _ in range(2):
        assert command("run", "--data", "school", "--rounds", "3", "--out", "school", "--overwrite").code == 0


@pytest.mark.parametrize(("name", "words"), [("har", "--data 'UCI HAR Dataset'"), ("vehicle", "X, y and task")])
def test_a_benchmark_without_a_name_says_how_to_read_it(name, words):
    for arguments in (("run", "--data", name), ("fetch", name)):
        assert words in " ".join(command(*arguments).stderr.split())


def test_no_test_has_the_real_address():
    assert all(kind._source.url.startswith("none:") for kind in PUBLISHED_SETS.values())


def test_a_rank_loads_the_readers_only_for_these_sets_and_never_pooch():
    program = """
import contextlib, sys, dmtl, dmtl.cli.main, dmtl.cli.start
dmtl.plan(dmtl.Config())
assert "dmtl.data._published" not in sys.modules
with contextlib.suppress(dmtl.ConfigError):
    dmtl.plan(dmtl.Config(data={"name": "school"}))
assert "dmtl.data._published" in sys.modules and not {"pooch", "dmtl.data._fetching"} & {*sys.modules}
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
