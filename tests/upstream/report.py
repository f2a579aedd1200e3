"""Clusters what mutate.py recorded: one example for each kind and shape of difference."""

import argparse
import json
import re
from collections import defaultdict

CLASSES = ["refused", "stored", "zeros", "accepted", "warnings", "paths", "wording"]


def shapes(case):
    """The lines of a difference without their values."""
    pattern = r"=.*" if case["class"] in ("stored", "zeros") else r'(?<=value).*|\\".*|-?\d+'
    return {(side, re.sub(pattern, "", line, flags=re.S)) for side in ("theirs", "ours") for line in case[side]}


def report(lines, classes=CLASSES, width=240):
    cases = [json.loads(re.sub("a{254}", "a*254", line)) for line in lines]
    for category in classes:
        chosen = [case for case in cases if case["class"] == category]
        print(f"== {category}: {len(chosen)} cases")
        seen = defaultdict(set)
        for case in chosen:
            kind = case["sample"].split()[1]
            if shapes(case) <= seen[kind]:
                continue
            seen[kind] |= shapes(case)
            print(case["sample"].split("/")[-1], case["verb"], f"{case['path']}={json.dumps(case['value'])[:60]}")
            for side in ("theirs", "ours"):
                if case[side]:
                    print(f"  {side}:", " | ".join(case[side])[:width])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=argparse.FileType())
    parser.add_argument("classes", nargs="*", default=CLASSES)
    parser.add_argument("--width", type=int, default=240)
    options = parser.parse_args()
    report(options.file, options.classes, options.width)


if __name__ == "__main__":
    main()
