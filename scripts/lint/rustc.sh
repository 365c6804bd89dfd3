#!/usr/bin/env bash
# Stands in for rustc (RUSTC_WORKSPACE_WRAPPER): clippy checks each crate of ours in the pass that builds it. A pass of
# its own would compile all dependencies once more.
case " $* " in
    # Optimising the code of a test takes longer than running it.
    *" --test "*) set -- "$@" -C opt-level=0 ;;
    # An optimised node needs less than half the processor time in the tests.
    *" --crate-name erlmcp "*) set -- "$@" -C opt-level=1 ;;
    # Without the second flag, rustc turns off assertions and overflow checks when it optimises.
    *" --crate-name erlmcp_raft "*) set -- "$@" -C opt-level=1 -C debug-assertions=on ;;
esac
exec clippy-driver "$@" -D warnings
