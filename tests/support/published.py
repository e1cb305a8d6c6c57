"""Small files in the forms of the published data sets, and a cache that holds them in place of the real ones."""

import hashlib
from io import BytesIO

import numpy as np
from scipy.io import savemat

from dmtl.data._published import PUBLISHED_SETS

TASK = np.arange(4).repeat(30)


def draw_set(name):
    """Return the content of a file, and the features and the targets that it has for the rows of ``TASK``."""
    rng = np.random.default_rng(0)
    width = {"school": 28, "landmine": 9, "computer-survey": 14, "parkinsons": 19, "wisdm": 43}[name]
    x = rng.integers(0, 9, (120, width)).astype(float)
    x = np.tile(x[:30], (4, 1)) if name == "computer-survey" else x
    y = {"landmine": x[:, 0] // 5, "wisdm": x[:, 0] // 3}.get(name, x[:, 0] + rng.integers(0, 2, 120))
    if name == "parkinsons":
        header = ["subject#", "age", "sex", "test_time", "motor_UPDRS", "total_UPDRS", *(f"v{i}" for i in range(16))]
        rows = np.column_stack([TASK + 1, x[:, :3], y / 2, y, x[:, 3:]]).tolist()
        return "".join("\t".join(map(str, row)) + "\r\n" for row in [header, *rows]).encode(), x, y
    if name == "wisdm":
        x[::7, 33] = np.nan
        lines = ["@relation activities", "", '@attribute "UNIQUE_ID" numeric', '@attribute "user" ']
        lines += [*(f'@attribute "X{i}" numeric' for i in range(width)), "@attribute class", "", "@data"]
        for row in range(120):
            cells = [row, TASK[row] + 8, *x[row], ("Jogging", "Sitting", "Walking")[int(y[row])]]
            lines.append(",".join(map(str, cells)).replace("nan", "?"))
        return "\n".join(lines).encode(), x, y
    if name == "computer-survey":
        arrays = {"designMarix": x[:30].astype(np.int16), "likeBuy": y.reshape(4, 30).astype(np.uint8)}
    else:
        cells = np.empty((2, 1, 4), object)
        for task in range(4):
            cells[:, 0, task] = x[task == TASK], y[task == TASK, None].astype(np.uint8)
        arrays = dict(zip(("X", "Y") if name == "school" else ("feature", "label"), cells, strict=True))
    file = BytesIO()
    savemat(file, arrays)
    return file.getvalue(), x, y


def expect_file(patch, name, content):
    """Let a set take this content for its published file, and return its source."""
    source = PUBLISHED_SETS[name]._source._replace(sha256=hashlib.sha256(content).hexdigest())
    patch.setattr(PUBLISHED_SETS[name], "_source", source)
    return source


def fill_cache(patch, folder, name):
    """Make ``folder`` the cache, with a small file of this set. Return its features and targets."""
    patch.setenv("DMTL_CACHE", str(folder))
    content, x, y = draw_set(name)
    expect_file(patch, name, content).path.write_bytes(content)
    return x, y
