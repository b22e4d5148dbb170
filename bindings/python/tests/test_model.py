"""Every field of the model that all bindings share reaches Python."""

import json
from dataclasses import asdict
from pathlib import Path

from fencelock import Bucket, Guarantee, Histogram, LockInfo, Stats
from fencelock._info import from_json

SAMPLE = json.loads((Path(__file__).parents[2] / "shared/tests/model.json").read_bytes())


def test_lock_info_has_every_field() -> None:
    lock = SAMPLE["lock"]
    tuples = {"holders": tuple(lock["holders"]), "queue": tuple(lock["queue"])}
    assert asdict(from_json(LockInfo, json.dumps(lock))) == lock | tuples


def test_stats_have_every_field() -> None:
    histograms = {
        "wait_time": {"acquired": Histogram((Bucket(1, 6, 1e-6),)), "timeout": Histogram(())},
        "use_time": Histogram((Bucket(None, 7, 2.5),)),
    }
    assert from_json(Stats, json.dumps(SAMPLE["stats"])) == Stats(**SAMPLE["stats"] | histograms)


def test_stats_can_be_built_without_an_age() -> None:
    assert Stats("orders", 1, 2, 3, 4, 5, {}, 1.5, {}, Histogram(())).oldest_lease_age_ms == 0


def test_a_guarantee_has_every_field() -> None:
    assert asdict(from_json(Guarantee, json.dumps(SAMPLE["guarantee"]))) == SAMPLE["guarantee"]
