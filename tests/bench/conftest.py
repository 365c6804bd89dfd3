"""Bounds on measurements, and the table of them at the end.

Most benchmarks run a test of tests/e2e or tests/cluster_stress, with all its assertions, and then compare what it has measured.
"""

import pytest

ROWS = []


class Bounds:
    """Compares measurements with their bounds. A miss fails the benchmark at its end, so that the others are shown too."""

    def __init__(self, name, measured):
        self.name, self.measured, self.missed = name, measured, []

    def at_most(self, what, bound):
        self.note(what, "<=", bound, self.measured[what] <= bound)

    def at_least(self, what, bound):
        self.note(what, ">=", bound, self.measured[what] >= bound)

    def note(self, what, relation, bound, is_kept):
        row = f"{'ok' if is_kept else 'MISSED':6} {self.measured[what]:9.3f} {relation} {bound:<8.3f} {self.name}: {what}"
        ROWS.append(row)
        if not is_kept:
            self.missed.append(row)


@pytest.fixture
def expect(request, measured):
    return Bounds(request.node.name.removeprefix("test_").replace("_", " "), measured)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    result = yield
    if (bounds := item.funcargs.get("expect")) and bounds.missed:
        pytest.fail("\n".join(bounds.missed), pytrace=False)
    return result


def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_line("\n" + "\n".join(ROWS))
