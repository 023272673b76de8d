"""The edits and the scoring of benches/scan/guards.py."""

import runpy
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

recall = SimpleNamespace(
    **runpy.run_path(str(Path(__file__).parents[3] / "benches/scan/recall.py"))
)
Outcome = recall.Outcome
GUARD = recall.Guard("shop", "shop/stock.py", 2, "select_for_update()", "all()", [2, 3], [])


def place(line, file="shop/stock.py"):
    return {"file": file, "line": line}


def finding(location, caller=None, **changes):
    return {
        "type": "finding",
        "level": "error",
        "rule": "check-then-update",
        "location": location,
        "kind": "lost",
        "subjects": ["stock.count"],
        "routes": ["POST /buy"],
        "other_routes": [],
        "blame": [{"check": {"location": location, "caller": caller}, "act": {}}],
    } | changes


@pytest.mark.parametrize(
    ("edited", "expected"),
    [
        (finding(place(3)), Outcome.RIGHT_LINE),
        (finding(place(9), caller=place(2)), Outcome.RIGHT_LINE),
        (finding(place(4)), Outcome.FOUND),
        (finding(place(3, "shop/cart.py")), Outcome.FOUND),
        (finding(None, blame=[]), Outcome.FOUND),
        (finding(place(3), level="note"), Outcome.NO_FINDING),
    ],
)
def test_the_level_and_the_lines_decide_the_outcome(edited, expected):
    assert recall.score(GUARD, [edited, {"type": "summary"}], []) is expected


@pytest.mark.parametrize(
    ("old", "expected"),
    [
        (finding(place(3), kind="differs"), Outcome.NOTHING_NEW),
        (finding(place(3), routes=["POST /sell"]), Outcome.OLD_LINE),
        (finding(place(9)), Outcome.NOTHING_NEW),
        (
            finding(place(9), routes=["POST /sell"], other_routes=["POST /buy with GET /"]),
            Outcome.NOTHING_NEW,
        ),
        (finding(place(9), routes=["POST /sell"]), Outcome.RIGHT_LINE),
        (finding(place(9), subjects=["cart.total"]), Outcome.RIGHT_LINE),
    ],
)
def test_a_finding_of_the_unchanged_package_does_not_count(old, expected):
    assert recall.score(GUARD, [finding(place(3))], [old]) is expected


def test_an_edit_changes_only_its_line():
    line = "rows.select_for_update()\n"
    assert GUARD.remove_from(line * 3) == f"{line}rows.all()\n{line}"
    with pytest.raises(ValueError, match="line 2 must contain"):
        GUARD.remove_from(line)


def test_groups_are_counted_separately():
    results = [(GUARD, outcome) for outcome in Outcome]
    results.append((replace(GUARD, group="additional"), Outcome.FOUND))
    results.append((replace(GUARD, expected="logic"), Outcome.NO_FINDING))
    assert recall.totals(results) == [
        "initial guards: 2 of 6 found, 1 with the right line; "
        "1 more with a new race at the line of an old finding",
        "additional guards: 1 of 1 found, 0 with the right line",
        "guards without a race: 0 of 1 found, 0 with the right line",
    ]
