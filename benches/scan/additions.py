"""Divides the races, the findings and the CPU time of a scan by the basis of each race."""

from typing import Any

Object = dict[str, Any]

# The values of `basis` in a report. Mocks add findings to the races of every basis.
BASES = ["plain", "limit", "call", "other-test", "rival"]

# The effects that a scan sees without a mock: mails and logins. That of an HTTP call has a slash.
OWN_EFFECTS = {"effect:mail", "effect:user"}


def shares(report: list[Object], recording_seconds: float, racing_seconds: float) -> Object:
    """Returns the counts of each basis, and those of the mocks.

    The times are estimates: the time of the races is divided by the number of runs, and that of the
    recording by the number of requests and calls. A report without bases has only plain races.
    """
    summary = report[-1]
    races = [each for each in report if each["type"] in ("raced", "cut-short")]
    findings = [each for each in report if each["type"] == "finding"]
    calls = summary.get("calls", 0)
    recorded = {"plain": summary["requests"], "call": calls}
    race_runs = summary.get("runs_by_basis", {"plain": summary["all_runs"]})
    result = {}
    for basis in BASES:
        runs = race_runs.get(basis, 0) + summary.get("probe_runs", {}).get(basis, 0)
        seconds = racing_seconds * runs / max(1, summary["all_runs"])
        seconds += recording_seconds * recorded.get(basis, 0) / max(1, sum(recorded.values()))
        result[basis] = {
            "races": sum(race.get("basis", "plain") == basis for race in races),
            "runs": runs,
            "findings": sum(basis in credited(finding) for finding in findings),
            "cpu_share": round(seconds, 1),
        }
    result["mock"] = {"findings": sum(map(has_mock, findings))}
    return result


def credited(finding: Object) -> set[str]:
    """Returns the bases of the races that show a finding, or only `plain` if it is among them."""
    bases = {finding.get("basis", "plain"), *finding.get("other_bases", [])}
    return {"plain"} if "plain" in bases else bases


def has_mock(finding: Object) -> bool:
    """Returns whether the calls of a mock are among the subjects of a finding."""
    subjects = set(finding["subjects"]) - OWN_EFFECTS
    return any(subject.startswith("effect:") and "/" not in subject for subject in subjects)


def print_table(results: dict[str, Object]) -> None:
    """Prints the shares of each project that has any, and their sums."""
    tables = {name: counts["shares"] for name, counts in results.items() if "shares" in counts}
    keys = ["races", "runs", "findings", "cpu_share"]
    print(f"\n{'project':<24}  {'basis':<10}  races   runs  findings  CPU s (by share of runs)")
    for basis in [*BASES, "mock"]:
        rows = {name: table[basis] for name, table in tables.items() if any(table[basis].values())}
        total = {key: round(sum(row.get(key, 0) for row in rows.values()), 1) for key in keys}
        for name, row in {**rows, "all": total}.items():
            races, runs, findings, seconds = (row.get(key, 0) for key in keys)
            print(f"{name:<24}  {basis:<10}  {races:>5}  {runs:>5}  {findings:>8}  {seconds:>5}")
