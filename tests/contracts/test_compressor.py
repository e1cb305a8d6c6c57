"""What every compressor guarantees, over all registered names."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from hypothesis.extra.numpy import arrays

from dmtl.core.errors import ConfigError
from dmtl.core.mailbox import make_silence_marker
from dmtl.network.compressors._numbers import as_float32, round_to_bfloat16
from dmtl.settings.registry import list_component_names
from dmtl.settings.specs import make_from_spec, parse_spec

VARIANTS = {
    "quantise": (":bits=1", ":bits=2", ":bits=5", ":bits=9", ":bits=16"),
    "random-k": (":share=0.3", ":share=0.5,values=bfloat16"),
    "sparse-loco": ("", ":share=0.01", ":share=0.5", ":share=1"),
    "top-k": (":share=0.01", ":share=0.4", ":share=1", ":share=0.2,values=bfloat16"),
}
"""settings that take another path through the code"""
SPECS = [name + more for name in list_component_names("compressor") for more in VARIANTS.get(name, ("",))]
ROUNDING = {"float32": 2.0**-24, "bfloat16": 2.0**-8}

NUMBERS = st.one_of(st.just(0.0), st.floats(2**-30, 2**30, width=32), st.floats(-(2**30), -(2**-30), width=32))
VECTORS = st.tuples(st.sampled_from((np.float64, np.float32)), st.integers(1, 3), st.integers(1, 40)).flatmap(
    lambda drawn: arrays(drawn[0], drawn[1:], elements=NUMBERS)
)


def make_compressor(text: str):
    return make_from_spec("compressor", parse_spec(text, "compressor"))


def transmitted(compressor, v, seed: int = 0):
    """The bytes of ``v``, and what the other end makes of them."""
    stream = [np.random.default_rng(seed) if compressor.draws else None for _ in range(2)]
    raw = compressor.pack(v, stream[0])
    assert raw.dtype == np.uint8
    assert raw.shape == (len(v), compressor.size(v.shape[1], v.dtype))
    return raw, compressor.unpack(raw, v.shape[1], v.dtype, stream[1])


def squares(v):
    return (v.astype(np.float64) ** 2).sum(axis=1)


def error_bound(text: str, compressor, v):
    """The largest |C(v) - v|^2 that the documentation allows, before rounding; for others |v|^2."""
    d, norm = v.shape[1], squares(v)
    if text.startswith("top-k"):
        return (1 - min(d, max(1, round(compressor.share * d))) / d) * norm
    if text.startswith("sparse-loco"):
        return (1 - 1 / d) * norm
    if text == "quantise:bits=1":
        return norm - np.abs(v.astype(np.float64)).sum(axis=1) ** 2 / d
    if text.startswith("quantise"):
        return np.minimum(1 - 1 / d, d / (2.0**compressor.bits - 2) ** 2) * norm
    return 0 * norm if text in ROUNDING else norm


@pytest.mark.parametrize("text", SPECS)
@given(VECTORS)
@settings(max_examples=15, deadline=None)
def test_the_error_is_bounded_and_a_second_compression_changes_nothing(text, v):
    compressor = make_compressor(text)
    raw, received = transmitted(compressor, v)
    assert (received.dtype, received.shape) == (v.dtype, v.shape)
    rounding = ROUNDING.get(getattr(compressor, "values", text), 0.0) ** 2 + (1e-6 if v.dtype == np.float32 else 1e-14)
    error = squares(received.astype(np.float64) - v)
    assert (error <= error_bound(text, compressor, v) + rounding * squares(v)).all()
    _, again = transmitted(compressor, received)
    rtol = 1e-6 if v.dtype == np.float32 else 1e-14  # a mean of equal numbers is not always that number
    np.testing.assert_allclose(again, received, rtol=rtol if "quantise" in text else 0, atol=0)
    last = np.frombuffer(raw.tobytes().rjust(4, b"\0")[-4:], np.uint32)[0]
    assert last != make_silence_marker(np.uint32)


@pytest.mark.parametrize("text", SPECS)
@given(st.integers(1, 50), st.integers(1, 3), st.sampled_from((np.float64, np.float32)), st.data())
@settings(max_examples=10, deadline=None)
def test_any_bytes_are_unpacked_without_an_error(text, d, f, dtype, data):
    compressor = make_compressor(text)
    size = f * compressor.size(d, dtype)
    raw = np.frombuffer(data.draw(st.binary(min_size=size, max_size=size)), np.uint8).reshape(f, -1)
    received = compressor.unpack(raw, d, dtype, np.random.default_rng(0) if compressor.draws else None)
    assert (received.dtype, received.shape) == (dtype, (f, d))


@pytest.mark.parametrize("text", SPECS)
def test_a_message_that_is_not_finite_stays_so(text):
    for bad in (np.nan, np.inf, -np.inf):
        for dtype in (np.float32, np.float64):
            with np.errstate(invalid="ignore"):
                _, received = transmitted(make_compressor(text), np.full((2, 6), bad, dtype))
            assert not np.isfinite(received).all(axis=1).any()


def test_random_k_loses_the_share_that_it_leaves_out_on_average():
    v = np.arange(1.0, 11)[None]
    lost = np.mean([squares(transmitted(make_compressor("random-k:share=0.3"), v, seed)[1] - v) for seed in range(600)])
    assert lost == pytest.approx(0.7 * squares(v)[0], rel=4 / np.sqrt(600))


@given(st.lists(st.floats(-100, 100, width=16), min_size=1, max_size=12))
def test_sparse_loco_leaves_the_smallest_error_of_all_pairs_of_sizes(numbers):
    v = np.array([numbers])
    _, received = transmitted(make_compressor("sparse-loco:share=1"), v)
    ordered = np.sort(np.abs(v[0]))
    splits = [np.split(ordered, [at]) for at in range(len(ordered))]
    best = min(sum(len(group) * group.var() for group in split if len(group)) for split in splits)
    assert squares(received - v)[0] == pytest.approx(best, rel=1e-6, abs=1e-9 * squares(v)[0])
    assert squares(received - v)[0] == pytest.approx(squares(v)[0] - squares(received)[0], abs=1e-6 * squares(v)[0])


def test_sparse_loco_sends_the_largest_numbers_of_each_chunk():
    v = np.random.default_rng(0).standard_normal((2, 9000))  # three chunks
    _, received = transmitted(make_compressor("sparse-loco:share=0.01"), v)
    chunks = np.abs(v).reshape(6, 3000)
    np.testing.assert_array_equal(received.reshape(6, 3000) != 0, chunks >= np.sort(chunks, axis=1)[:, [-30]])
    assert (np.sign(received) * np.sign(v) >= 0).all()


@given(st.floats(allow_nan=False, allow_infinity=False))
@example(1 + 2.0**-8)  # half way, to the even one
@example(1 + 3 * 2.0**-8)
@example(1 + 2.0**-8 + 2.0**-40)  # just above: a first rounding to float32 would make it half way
@example(1 + 3 * 2.0**-8 - 2.0**-40)
@example(3.3961e38)
@example(1e-40)
@example(5e-324)
def test_bfloat16_rounds_to_nearest_and_ties_to_even(x):
    bits = int(round_to_bfloat16(np.array([[x]]))[0, 0])
    size = bits & 0x7FFF
    assert bits >> 15 == int(np.signbit(x))
    near = range(max(0, size - 1), min(0x7F80, size + 1) + 1)
    values = {at: 2.0**128 if at == 0x7F80 else float(as_float32(np.array([at], np.uint16))[0]) for at in near}
    distance = {at: abs(value - min(abs(x), 2.0**129)) for at, value in values.items()}
    nearest = [at for at in near if distance[at] == min(distance.values())]
    assert size in nearest
    assert len(nearest) == 1 or size % 2 == 0


def test_float32_and_bfloat16_keep_the_numbers_that_they_represent():
    v = np.array([[1.0, -0.0, 2.0**-130, 1.5, 3.0, -255.0]])
    for text in ("float32", "bfloat16"):
        assert transmitted(make_compressor(text), v)[1].tobytes() == v.tobytes()


@pytest.mark.parametrize(
    ("text", "step"),
    [
        *(("top-k:share=0.2", 0.3), ("top-k:share=0.9", 1.0), ("random-k:share=0.5", 1 / 3), ("quantise:bits=4", 1.0)),
        *(("quantise:bits=2", 0.2), ("quantise:bits=1", 0.5), ("top-k:gamma=0.7", 0.7), ("bfloat16", 1.0)),
        ("sparse-loco:share=0.2", 0.3),
    ],
)
def test_the_step_towards_the_average_is_as_documented(text, step):
    assert make_compressor(text).step == pytest.approx(step)


@pytest.mark.parametrize(
    "text",
    [
        *("top-k:share=0.0", "random-k:share=1.01", "top-k:share=nan", "quantise:bits=0", "quantise:bits=17"),
        *("top-k:gamma=0.0", "random-k:gamma=1.5", "quantise:gamma=-1.0"),
    ],
)
def test_settings_out_of_range_are_refused(text):
    name, _, setting = text.partition(":")
    with pytest.raises(ConfigError, match=rf"^'{name}' has {setting}\."):
        make_compressor(text)


@pytest.mark.parametrize(
    ("text", "d", "dtype", "size"),
    [
        ("top-k:share=0.01", 1000, np.float64, 10 * (2 + 8)),  # 16-bit indices
        ("top-k:share=0.5", 1000, np.float64, 125 + 500 * 8),  # a mask
        ("top-k:share=0.001", 10**6, np.float64, 1000 * (4 + 8)),  # 32-bit indices
        ("top-k:share=1", 1000, np.float32, 4000),  # neither
        ("random-k:share=0.01,values=bfloat16", 1000, np.float64, 20),
        ("quantise:bits=3", 1000, np.float64, 375 + 16),
        ("sparse-loco:share=0.01", 1000, np.float64, 10 * (10 + 2) // 8 + 8),  # 10-bit indices
        ("sparse-loco:share=0.02", 245 * 4080, np.float32, 245 * 82 * (12 + 2) // 8 + 1 + 8),  # 245 chunks
        ("sparse-loco:share=0.5", 1000, np.float64, 125 + 500 * 2 // 8 + 8),  # a mask
    ],
)
def test_the_size_of_a_vector_is_as_documented(text, d, dtype, size):
    assert make_compressor(text).size(d, dtype) == size
