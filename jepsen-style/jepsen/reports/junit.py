"""Write a run as JUnit XML for CI servers: a suite per run, a case per check.

An undecided check is a failure, too.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from xml.etree import ElementTree as ET

import msgspec

from jepsen.reports.facts import Facts
from jepsen.verdicts import Verdict

# XML 1.0 cannot contain these characters, not even escaped.
_FORBIDDEN = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def write(file: Path, verdicts: Sequence[Verdict], facts: Facts) -> None:
    """Write one suite of all checks."""
    failed = sum(not verdict.passed for verdict in verdicts)
    errors = 1 if facts.trouble else 0
    tests = len(verdicts) + errors
    suite = ET.Element(
        "testsuite",
        name=_plain(f"jepsen {facts.workload} {facts.nemesis}"),
        tests=str(tests),
        failures=str(failed),
        errors=str(errors),
        skipped="0",
        time=f"{facts.minutes * 60:.3f}",
    )
    if facts.began:
        suite.set("timestamp", _plain(facts.began))
    properties = ET.SubElement(suite, "properties")
    named = {"run": facts.run, "seed": str(facts.seed), "replay": facts.replay, **facts.versions}
    for name, value in named.items():
        ET.SubElement(properties, "property", name=_plain(name), value=_plain(value))
    for verdict in verdicts:
        case = ET.SubElement(
            suite,
            "testcase",
            classname=_plain(f"jepsen.{facts.workload}.{facts.nemesis}"),
            name=_plain(verdict.check),
            time="0",
        )
        if not verdict.passed:
            kind = "violated" if verdict.valid is False else "undecided"
            failure = ET.SubElement(case, "failure", type=kind, message=_plain(verdict.summary))
            failure.text = _plain(_describe(verdict, facts))
        else:
            ET.SubElement(case, "system-out").text = _plain(verdict.summary)
    if facts.trouble:
        # This is not a failed check, but a failed run.
        case = ET.SubElement(suite, "testcase", name="the run is completed", time="0")
        ET.SubElement(case, "error", message=_plain(facts.trouble)).text = _plain(facts.replay)
    suites = ET.Element("testsuites", tests=str(tests), failures=str(failed), errors=str(errors))
    suites.append(suite)
    ET.indent(suites)
    ET.ElementTree(suites).write(file, encoding="utf-8", xml_declaration=True)


def _describe(verdict: Verdict, facts: Facts) -> str:
    """Return the counterexample, with one line of text per line of the history, and the command to
    repeat it.
    """
    lines = [verdict.summary, *verdict.notes]
    if verdict.counterexample:
        lines += ["", "these lines contradict each other:"]
        lines += [msgspec.json.encode(line).decode() for line in verdict.counterexample]
    return "\n".join([*lines, "", f"again: {facts.replay}"])


def _plain(text: str) -> str:
    return _FORBIDDEN.sub("\N{REPLACEMENT CHARACTER}", text)
