"""The fixtures of the cases, and a table of the sizes at which they ran."""

from stress import ROWS, cluster, row, whole  # noqa: F401


def pytest_terminal_summary(terminalreporter):
    if ROWS:
        terminalreporter.write_line(f"\n{'case':66} {'size':>8} {'ran with':>8}  result")
        for name, wanted, size, why, result in ROWS:
            terminalreporter.write_line(f"{name:66} {wanted:>8} {size:>8}  {result}{f' ({why})' if why else ''}")
