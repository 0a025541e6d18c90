#!/usr/bin/env python3
"""Measures archiving, cold reads and hydrate with a plain and an encrypted archive, in pairs whose order alternates."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

WORKLOADS = ["archiver", "cold", "hydrate"]


def measure(binaries: Path, workload: str, size: str, is_encrypted: bool) -> float:
    """Returns the throughput in MiB/s."""
    with tempfile.TemporaryDirectory() as directory:
        key, report = Path(directory, "key"), Path(directory, "report.json")
        key.write_bytes(os.urandom(32))
        variables = {name: value for name, value in os.environ.items() if name != "DURAMEN_TEST_KEY"}
        variables |= {"DURAMEN_TEST_KEY": f"file:{key}"} if is_encrypted else {}
        # The unwritten pages of the previous measurement must not slow down this one.
        os.sync()
        command = [str(binaries / "duramen-bench"), workload, "--no-ceilings", "--archive-bytes", size, "--json", str(report)]
        subprocess.run(command, env=variables, stdout=sys.stderr, check=True)
        [result] = (found for found in json.loads(report.read_text())["measurements"] if found["workload"] == workload)
        return float(result["mib_per_second"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Example: bench/encryption.py target/release")
    parser.add_argument("binaries", type=Path, help="directory that contains duramen-bench")
    parser.add_argument("--pairs", type=int, default=7, help="pairs of runs for each workload")
    parser.add_argument("--size", default="1GiB", help="size of each archive")
    parser.add_argument("--only", choices=WORKLOADS, help="single workload to run")
    options = parser.parse_args()
    rows = ["| Workload | Plain (MiB/s) | Encrypted (MiB/s) | Median ratio | Range of the ratios |", "| --- " * 5 + "|"]
    for workload in [options.only] if options.only else WORKLOADS:
        rates: dict[bool, list[float]] = {False: [], True: []}
        for pair in range(options.pairs):
            for is_encrypted in pair % 2 == 1, pair % 2 == 0:
                rates[is_encrypted].append(measure(options.binaries.resolve(), workload, options.size, is_encrypted))
        ratios = [encrypted / plain for plain, encrypted in zip(rates[False], rates[True], strict=True)]
        figures = f"{median(rates[False]):.0f} | {median(rates[True]):.0f} | {median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f}"
        rows.append(f"| `{workload}` | {figures} |")
    print("\n".join(rows))


if __name__ == "__main__":
    main()
