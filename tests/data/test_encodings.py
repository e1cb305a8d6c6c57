"""UTF-8, marked UTF-16 and the stated encoding are read exactly, and any other file is refused."""

import subprocess
import sys

import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from dmtl.data.tables.streams import choose_encoding, open_text
from dmtl.inputs.files import read_input, read_text
from tests.support.commands import dmtl

NAMES = [
    *(("北京", "gbk"), ("女", "gbk"), ("Я", "cp1251"), ("Łódź", "cp1250"), ("東京", "shift_jis"), ("ไทย", "cp874")),
    *(("Zürich", "latin-1"), ("°C", "cp1252"), ("上😊", "utf-16-le"), ("上😊", "utf-16-be"), ("Київ", "koi8-u")),
]


@pytest.mark.parametrize(("name", "encoding"), NAMES)
def test_three_encodings_are_read_side_by_side(name, encoding, tmp_path):
    pytest.importorskip("pandas")
    text = "city,x,y\n" + "".join(f"{name},{row},{row / 7}\nBern,1,{row}\n" for row in range(6))
    for written in (encoding, "utf-8", "utf-8-sig", "utf-16"):
        (tmp_path / f"{written}.csv").write_text(text, written)
    pool = File(str(tmp_path), categories="onehot", encoding=encoding).load(0, 0)
    assert (len(pool.labels), pool.schema.categories) == (4, {"city": tuple(sorted(("Bern", name)))})


@pytest.mark.parametrize(("name", "encoding"), [*NAMES, ("上😊", "utf-16")])
def test_a_long_file_is_read_wherever_its_first_block_ends(name, encoding, tmp_path):
    for shift in range(4):
        text = "a" * shift + f"{name * 20},1\n" * 2000
        (tmp_path / "rows.csv").write_text(text, encoding)
        with open_text(tmp_path / "rows.csv", "utf-8" if encoding == "utf-16" else encoding) as file:
            assert file.read() == text


def test_a_text_of_symbols_is_read_in_the_stated_encoding(tmp_path):
    assert "°C".encode("cp1252").decode(choose_encoding(tmp_path, ["°C".encode("cp1252")], "cp1252")) == "°C"


@pytest.mark.parametrize("read", [read_text, read_input])
@pytest.mark.parametrize("encoding", ["gbk", "cp1251", "utf-16-le", "utf-16-be", "utf-32"])
def test_another_encoding_is_refused_with_the_name_of_the_file(read, encoding, tmp_path):
    (tmp_path / "links.txt").write_text("Bern Уфа\n", encoding)
    with pytest.raises(ConfigError, match=r"links\.txt' is not in UTF-8\. Save it in that encoding\.$"):
        read(tmp_path / "links.txt")


def test_no_encoding_is_proposed(tmp_path):
    pytest.importorskip("pandas")
    (tmp_path / "rows.csv").write_text("site,x,y\n北京,1,2\n上海,2,3\n", "gbk")
    done = dmtl("fit", f"{tmp_path}/rows.csv", "--target", "y", "--task", "site", "--out", f"{tmp_path}/model")
    assert done.code == 2
    assert done.stderr.endswith("Save it in the encoding UTF-8, or state the one that it has with --encoding.\n")


def test_utf_8_needs_no_library(tmp_path):
    (tmp_path / "rows.csv").write_text("city\nZürich\n", "utf-8")
    program = """
import pathlib, sys
from dmtl.inputs.files import read_text
from dmtl.data.tables.streams import open_text
with open_text(pathlib.Path(sys.argv[1]), "utf-8") as file:
    assert file.read() == read_text(sys.argv[1])
assert "charset_normalizer" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program, tmp_path / "rows.csv"], check=True, timeout=120)
