"""Answers by sample and step, in a file: a line with the sample's title, then one for each step.

A step's line has only what differs from the step before: `{"a":{"b":1,"c":"<gone>"}}` sets a.b and removes a.c.
"""

import json

GONE = "<gone>"


def write(path, walks):
    with open(path, "w") as out:
        for title, answers in walks.items():
            print(title, file=out)
            for before, (step, answer) in zip([{}, *answers.values()], answers.items()):
                print(f" {step}:", json.dumps(delta(before, answer), sort_keys=True, separators=",:"), file=out)


def read(path):
    walks = {}
    for line in path.read_text().splitlines():
        if line.startswith(" "):
            step, change = line.strip().split(": ", 1)
            answers[step] = before = merged(before, json.loads(change))
        else:
            answers, before = walks.setdefault(line, {}), {}
    return walks


def delta(old, new):
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    changed = {key: delta(old.get(key), value) for key, value in new.items() if old.get(key, GONE) != value}
    return changed | {key: GONE for key in old if key not in new}


def merged(old, change):
    if not (isinstance(old, dict) and isinstance(change, dict)):
        return change
    new = old | {key: merged(old.get(key), value) for key, value in change.items()}
    return {key: value for key, value in new.items() if value != GONE}
