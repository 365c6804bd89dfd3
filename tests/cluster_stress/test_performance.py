"""The cluster responds to every request: of idle clients, as fast as it can, and at a steady rate."""

from stress import FULL

ALL_ANSWERED = ["--expect", "lost=0", "--expect", "errors=0"]


def test_no_client_is_lost_while_all_are_held(whole, row):
    size, why = whole.size(100_000, 2_000)
    seconds = 300 if FULL else 4
    report = whole.load("hold", size, "--duration", seconds, "--interval", min(60, seconds), *ALL_ANSWERED).report()
    row(100_000, size, why, f"{seconds} s, {report['requests']} requests, p99 {report['p99_ms']:.1f} ms")


def test_each_request_is_answered_at_the_highest_rate(whole, row):
    size, why = whole.size(10_000, 500)
    report = whole.load("run", size, "--closed", "--duration", 10 if FULL else 3, *ALL_ANSWERED).report()
    row(10_000, size, why, f"{report['rate']:.0f} requests per second")


def test_each_request_is_answered_at_a_steady_rate(whole, row, measured):
    """At a rate that leaves the CPUs time."""
    size, why = whole.size(1_000, 200)
    words = ["--rate", 500, "--duration", 10 if FULL else 3]
    report = whole.load("run", size, *words, *ALL_ANSWERED).report()
    measured.update(p50_ms=report["p50_ms"], p99_ms=report["p99_ms"])
    row(1_000, size, why, f"p50 {report['p50_ms']:.1f} ms, p95 {report['p95_ms']:.1f} ms, p99 {report['p99_ms']:.1f} ms")
