#!/usr/bin/env python3
"""Writes the results in target/figures into the tables of the benchmarks page and the README.

A cell that starts with <!--FILE:ROW:STATISTIC--> gets that statistic of that row of target/figures/FILE.json. STATISTIC is min, p50, p95,
max or runs; without it, the cell gets the median and the range. A final ! compares the value with the table row's goal, such as "≤ 50 ms",
and makes a miss bold. <!--FILE--> gets the commit and the machine. Cells of benchmarks that did not run stay as they are.
"""

import json
import math
import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
FIGURES = ROOT / "target/figures"
PAGES = [ROOT / "docs/reference/benchmarks.md", ROOT / "README.md"]
CELL = re.compile(r"(<!--([a-z0-9-]+)(?::(\S+?))?(?::(min|p50|p95|max|runs))?(!?)-->).*?(?= \||$)")
GOAL = re.compile(r"\| ([≤≥]?) ?([\d.,]+)( ms)?[^|]*\|")
UNITS = {"s": " s", "ms": " ms", "MiB": " MiB", "MiB/s": " MiB/s", "%": "%", "1/s": "/s", "steps/s": "/s"}


def is_current(commit: str) -> bool:
    """Returns whether the commit has the checkout's product code."""
    command = ["git", "diff", "--quiet", commit, "--", "src", "Cargo.toml", "Cargo.lock"]
    return subprocess.run(command, cwd=ROOT, stderr=subprocess.DEVNULL, check=False).returncode == 0


def describe_runs(name: str) -> str:
    path = FIGURES / f"{name}.load.jsonl"
    runs = [json.loads(line) for line in path.read_text().splitlines()]
    for commit in {run["commit"] for run in runs}:
        if not is_current(commit):
            sys.exit(f"{path} has a run of {commit}, whose code is not the checkout's. Delete {name}.* there, commit, and measure again")
    last = runs[-1]
    return f"Measured at commit `{last['commit']}` on {last['cores']} cores ({last['cpu']})."


def format_number(value: float) -> str:
    if value == round(value) or abs(value) >= 100:
        return f"{value:,.0f}"
    digits = 3 if abs(value) >= 1 else 2
    return f"{value:.{digits - 1 - math.floor(math.log10(abs(value)))}f}"


def format_result(result: dict, statistic: str | None) -> str:
    if statistic == "runs":
        return str(result["runs"])
    unit = result["unit"]
    scale, unit = (1000, "ms") if unit == "s" and 0 < abs(result[statistic or "p50"]) < 0.1 else (1, unit)
    value, low, high = (format_number(scale * result[key]) for key in (statistic or "p50", "min", "max"))
    return value + UNITS.get(unit, "") + ("" if statistic or low == high else f" ({low} to {high})")


def meets_goal(line: str, result: dict, statistic: str | None) -> bool:
    goal = GOAL.search(line) or sys.exit(f"no goal in: {line}")
    limit = float(goal[2].replace(",", "")) / (1000 if goal[3] and result["unit"] == "s" else 1)
    value = result[statistic or "p50"]
    return {"≤": value <= limit, "≥": value >= limit, "": result["min"] == result["max"] == limit}[goal[1]]


def fill_cell(cell: re.Match) -> str:
    marker, name, row, statistic, has_goal = cell.groups()
    path = FIGURES / f"{name}.json"
    if not path.exists():
        return cell[0]
    if row is None:
        return marker + describe_runs(name)
    results = {result["name"]: result for result in json.loads(path.read_text())}
    if row not in results:
        print(f"note  {path.name} has no row {row}, so its cell is unchanged")
        return cell[0]
    text = format_result(results[row], statistic)
    return marker + (f"**{text}**" if has_goal and not meets_goal(cell.string, results[row], statistic) else text)


def main() -> None:
    texts = ["".join(CELL.sub(fill_cell, line) + "\n" for line in page.read_text().splitlines()) for page in PAGES]
    for page, text in zip(PAGES, texts):
        page.write_text(text)
    for commit in sorted(set(re.findall(r"Measured at commit `(\w+)`", texts[0]))):
        if not is_current(commit):
            print(f"note  the code has changed since {commit}, at which some tables were measured")


if __name__ == "__main__":
    main()
