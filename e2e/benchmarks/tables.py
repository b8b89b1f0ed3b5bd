#!/usr/bin/env python3
"""Writes the results in target/figures into the tables of the benchmarks page and the README.

A cell that starts with <!--FILE:ROW:STATISTIC--> gets that statistic of that row of target/figures/FILE.json. STATISTIC is min, p50, p95,
max or runs; without it, the cell gets the median and the range. A final ! compares the value with the table row's goal, such as "≤ 50 ms",
and makes a miss bold. <!--FILE--> gets the commit and the machine. A section changes only if all of its rows were measured.
"""

import functools
import json
import math
import pathlib
import re
import subprocess
import sys

FIGURES = pathlib.Path("target/figures")
PAGES = [pathlib.Path("docs/reference/benchmarks.md"), pathlib.Path("README.md")]
CELL = re.compile(r"(<!--([a-z0-9-]+)(?::(\S+?))?(?::(min|p50|p95|max|runs))?(!?)-->).*?(?= \||$)")
GOAL = re.compile(r"\| (?:([≤≥]) ([\d.,]+)( ms)?[^|]*|0) \|")
UNITS = {"s": " s", "ms": " ms", "MiB": " MiB", "MiB/s": " MiB/s", "%": "%", "1/s": "/s", "steps/s": "/s", "subjects/s": "/s"}


def is_current(commit: str) -> bool:
    """Returns whether the commit has the checkout's product code."""
    command = ["git", "diff", "--quiet", commit, "--", "src", "Cargo.toml", "Cargo.lock"]
    return subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode == 0


@functools.cache
def describe_runs(name: str) -> str:
    """Returns where a benchmark ran. Exits if a run had other code than the checkout, because results files merge several runs."""
    runs = [json.loads(line) for line in (FIGURES / f"{name}.load.jsonl").read_text().splitlines()]
    for commit in {run["commit"] for run in runs}:
        if not is_current(commit):
            sys.exit(f"{name} was measured at {commit}, whose code is not the checkout's. Commit, delete {FIGURES}, and measure again")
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
    if goal[1] is None:
        return result["max"] == 0
    limit = float(goal[2].replace(",", "")) / (1000 if goal[3] and result["unit"] == "s" else 1)
    value = result[statistic or "p50"]
    return value <= limit if goal[1] == "≤" else value >= limit


@functools.cache
def read_results(name: str) -> dict[str, dict]:
    path = FIGURES / f"{name}.json"
    return {result["name"]: result for result in json.loads(path.read_text())} if path.exists() else {}


def fill_cell(cell: re.Match) -> str:
    marker, name, row, statistic, has_goal = cell.groups()
    provenance = describe_runs(name)
    if row is None:
        return marker + provenance
    result = read_results(name)[row]
    text = format_result(result, statistic)
    return marker + (f"**{text}**" if has_goal and not meets_goal(cell.string, result, statistic) else text)


def fill_section(section: str) -> str:
    lines = section.split("\n")
    rows = {(cell[2], cell[3]) for line in lines for cell in CELL.finditer(line) if cell[3]}
    missing = sorted(f"{name}:{row}" for name, row in rows if row not in read_results(name))
    if missing:
        print(f"note  {lines[0].lstrip('# ')}: unchanged, without {', '.join(missing[:3])}{' and others' * (len(missing) > 3)}")
        return section
    return "\n".join(CELL.sub(fill_cell, line) for line in lines)


def main() -> None:
    texts = ["".join(map(fill_section, re.split(r"(?m)^(?=#)", page.read_text()))) for page in PAGES]
    for page, text in zip(PAGES, texts):
        page.write_text(text)
    for commit in sorted(set(re.findall(r"Measured at commit `(\w+)`", texts[0]))):
        if not is_current(commit):
            print(f"note  the code has changed since {commit}, at which some tables were measured")


if __name__ == "__main__":
    main()
