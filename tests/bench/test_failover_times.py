"""Seconds that a cluster needs to form, to notice a fault, and to recover."""

import test_cluster
import test_faults
import test_guaranteed
import test_lease_end
import test_monitor
import test_readiness
import test_removal
import test_stopping
import test_peer_port
import test_transports
from test_faults import apart  # noqa: F401

ELECTION_S = 2


def test_four_nodes_form(new_cluster, measured, expect):
    test_cluster.test_four_nodes_form_a_cluster_and_each_responds(new_cluster, measured)
    expect.at_most("formed_s", 5)


def test_one_node_serves_its_first_call(new_node, measured, expect):
    test_cluster.test_one_node_alone_serves_calls_and_leads(new_node, measured)
    expect.at_most("first_answer_s", 1)


def test_a_killed_leader_is_replaced(new_cluster, measured, expect):
    test_cluster.test_the_leader_killed_another_leads_no_call_fails_and_the_old_one_catches_up(new_cluster, measured)
    expect.at_most("elected_s", ELECTION_S)


def test_a_killed_leader_is_replaced_beside_silent_connections(new_cluster, measured, expect):
    test_peer_port.test_a_crowd_of_silent_connections_on_every_peer_port_does_not_prevent_an_election(new_cluster, measured)
    expect.at_most("elected_s", ELECTION_S)


def test_a_killed_node_is_shown_as_gone(new_cluster, measured, expect):
    test_monitor.test_a_killed_node_is_shown_as_gone_and_no_rate_jumps_when_it_returns(new_cluster, measured)
    expect.at_most("unreachable_s", 5)


def test_every_node_reports_the_calls_of_all(new_cluster, tmp_path, measured, expect):
    test_monitor.test_every_node_and_prometheus_report_the_number_that_the_client_counted(new_cluster, tmp_path, measured)
    expect.at_most("reported_s", 4)


def test_a_lost_majority_is_logged(new_cluster, measured, expect):
    test_readiness.test_without_a_majority_nodes_stay_ready_and_say_what_they_serve(new_cluster, measured)
    # At most 2.75 s: 1 s between requests to other nodes, 1.5 s for elections, 0.25 s between checks.
    expect.at_most("logged_s", 3.5)


def test_a_removal_without_a_majority_is_refused(new_cluster, measured, expect):
    test_removal.test_six_nodes_two_voters_silent_a_third_node_is_removed(new_cluster, measured)
    expect.at_most("refused_s", 5)


def test_a_running_call_ends_with_the_lease(new_cluster, tmp_path, measured, expect):
    test_lease_end.test_a_running_call_gets_an_error_before_its_connection_is_closed_at_the_end_of_the_lease(new_cluster, tmp_path, measured)
    expect.at_most("answered_s", test_lease_end.LEASE_S + 1)


def test_a_node_that_starts_alone_serves(new_cluster, measured, expect):
    test_guaranteed.test_the_last_node_keeps_its_clients_and_serves_again_after_a_restart(new_cluster, measured)
    expect.at_most("served_alone_s", 1)
    expect.at_most("four nodes, a part each", 10)
    expect.at_most("all started again", 13)


def test_the_whole_limit_is_used_after_random_faults(apart, measured, expect):  # noqa: F811
    test_faults.test_random_faults_break_no_promise(apart, measured)
    expect.at_most("healed_s", 30)


def test_a_stopping_node_responds_to_probes_until_it_ends(new_node, tmp_path, measured, expect):
    test_stopping.test_probes_are_answered_until_clients_and_upstreams_have_ended(new_node, tmp_path, measured)
    expect.at_most("unanswered_s", 0.2)


def test_a_stopping_node_closes_connections_evenly(new_node, measured, expect):
    test_transports.test_a_node_with_five_hundred_connections_of_each_kind_closes_them_at_its_pace_and_stops(new_node, measured)
    expect.at_most("closed_per_s", 550)
    expect.at_most("stopped_s", 20)
