#!/usr/bin/env bash
# Stands in for rustc (RUSTC_WORKSPACE_WRAPPER): clippy checks each crate of ours in the pass that builds it. A pass of
# its own would compile all dependencies once more.
# Optimising the code of a test takes longer than running it.
if [[ " $* " == *" --test "* ]]; then set -- "$@" -C opt-level=0; fi
exec clippy-driver "$@" -D warnings
