//! Microbenchmarks, for an optimised build on a quiet machine.
//!
//! Prints each measurement. The exit code is 1 if one is above its limit.
#![allow(clippy::print_stdout, reason = "it prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a benchmark stops where it fails")]
#![allow(clippy::disallowed_methods, reason = "a benchmark measures real time")]

mod gate;
mod ledger;
mod measurement;
mod scrape;

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut misses = 0;
    for measure in [gate::admission, scrape::many_tools, ledger::many_names, ledger::renewals] {
        for measurement in measure() {
            println!("{measurement}");
            misses += usize::from(measurement.is_miss());
        }
    }
    if misses == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
