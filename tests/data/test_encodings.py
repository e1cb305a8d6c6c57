"""UTF-8, marked UTF-16 and the stated encoding are read exactly, and any other file is refused."""

import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from dmtl.data.tables.streams import open_text
from dmtl.inputs.files import find_encoding, read_input, read_text
from tests.support.commands import dmtl

NAMES = [
    *(("北京", "gbk"), ("男女", "gbk"), ("Я", "cp1251"), ("Łódź", "cp1250"), ("東京", "shift_jis"), ("ไทย", "cp874")),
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


@pytest.mark.parametrize(
    ("text", "written", "stated"),
    [
        ("°C", "cp1252", "cp1252"),
        ("女\n", "utf-8", "gbk"),
        ("女\n", "iso2022-jp", "iso2022-jp"),
        ("Łask\n", "utf-8", "latin-1"),
        ("Łask\n", "utf-8", "UTF8"),
        ("a,b\n", "utf-8", "utf-16-le"),
        ("a,上\n", "utf-16-le", "utf-16-le"),  # This letter has the byte of a line break.
        ("a,上\n", "utf-32", "utf-32"),
        ("Zürich\n", "utf-8-sig", "gbk"),
        ("Bern\n" * 4000 + "Zürich\n", "utf-8", "latin-1"),
        ("Ã©\n" * 4000 + "Zürich\n", "latin-1", "latin-1"),
    ],
    ids=range(11),
)
def test_a_text_in_utf_8_or_the_stated_encoding_is_read_as_written(text, written, stated):
    content = text.encode(written)
    assert content.decode(find_encoding(content, "rows.csv", stated)) == text


@pytest.mark.parametrize("content", ["Zürich\n".encode(), "女\n".encode("gbk")])
def test_a_text_with_two_readings_is_refused(content):
    assert content.decode("utf-8") != content.decode("gbk")
    with pytest.raises(ConfigError, match=r"'rows\.csv' is valid both in UTF-8 and in gbk.* byte order mark"):
        find_encoding(content, "rows.csv", "gbk")


@pytest.mark.parametrize("stated", ["latin-l", "base64"])
def test_a_name_that_is_no_encoding_of_text_is_refused(stated):
    with pytest.raises(ConfigError, match="Python does not know"):
        find_encoding(b"a", "rows.csv", stated)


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
