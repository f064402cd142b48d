//! The operator with a real etcd, API server and controller manager, and with the permissions of its
//! chart. All cases share one control plane, and each uses its own namespaces.

mod admission;
mod applications;
mod chart;
mod chart_values;
mod check;
mod client_lifetimes;
mod contexts;
mod kubeconfigs;
mod credentials;
mod degraded;
mod deploy;
mod empty_objects;
mod entry_edits;
mod fake_daemon;
mod faults;
mod files;
mod first_lists;
mod takeover;
mod autoscaling;
mod injection;
mod installation;
mod invalid_files;
mod leader;
mod manifests;
mod new_templates;
mod mesh;
mod operations;
mod pods;
mod zones;
mod privileges;
mod releases;
mod restarts;
mod shortage;
mod sidecars;
mod size;
mod status;
mod pod_certificates;
mod pod_limits;
mod trust;
mod world;

use overlay_tests::cases::{Case, Suite};
use overlay_tests::programs::Kubernetes;

use world::World;

const CASES: &[Case<World>] = &[
    ("mesh_the_crd_is_established", mesh::the_crd_is_established),
    ("chart_helm_lint_passes", chart::helm_lint_passes),
    ("chart_the_api_server_accepts_it", chart::the_api_server_accepts_it),
    ("chart_a_second_apply_changes_nothing", chart_values::a_second_apply_changes_nothing),
    ("chart_unusual_names_and_values_are_valid", chart_values::unusual_names_and_values_are_valid),
    (
        "chart_an_alias_a_revision_and_a_pinned_tag_are_valid",
        chart_values::an_alias_a_revision_and_a_pinned_tag_are_valid,
    ),
    ("chart_invalid_values_are_rejected", chart::invalid_values_are_rejected),
    ("chart_the_crd_is_up_to_date_and_survives_uninstall", chart::the_crd_is_up_to_date_and_survives_uninstall),
    ("chart_images_have_a_tag_or_a_digest", chart::images_have_a_tag_or_a_digest),
    ("deploy_up_suits_laptops", deploy::up::it_suits_laptops),
    ("deploy_registry_one_command_sets_it", deploy::registry::one_command_sets_it_and_a_release_needs_that),
    ("deploy_the_notes_warn_of_unpublished_images", deploy::registry::the_notes_warn_of_unpublished_images),
    ("deploy_unpublished_images_cannot_be_pulled", deploy::registry::unpublished_images_cannot_be_pulled),
    ("deploy_the_manual_pulls_no_unpublished_image", deploy::registry::the_manual_pulls_no_unpublished_image),
    ("chart_a_parent_chart_can_contain_it", chart::a_parent_chart_can_contain_it),
    ("chart_roles_grant_only_what_is_needed", chart::roles_grant_only_what_is_needed),
    ("chart_users_get_access_through_their_roles", chart::users_get_access_through_their_roles),
    ("manifests_local_and_api_server_agree", manifests::local_and_api_server_agree),
    ("new_templates_a_new_rollout_needs_it", new_templates::a_new_rollout_needs_it),
    ("new_templates_a_stored_rollout_does_not", new_templates::a_stored_rollout_does_not),
    ("manifests_inject_keeps_what_kubectl_reads", manifests::inject_keeps_what_kubectl_reads),
    ("manifests_rules_have_their_own_messages", manifests::rules_have_their_own_messages),
    ("mesh_an_overlay_node_owns_its_objects", mesh::an_overlay_node_owns_its_objects),
    ("mesh_conditions_report_progress", mesh::conditions_report_progress),
    ("mesh_kubectl_shows_the_status", mesh::kubectl_shows_the_status),
    ("mesh_daemons_accept_their_configuration", mesh::daemons_accept_their_configuration),
    ("mesh_token_create_uses_the_installations_root", mesh::token_create_uses_the_installations_root),
    ("mesh_pods_are_restricted", mesh::pods_are_restricted),
    ("mesh_a_drain_evicts_one_daemon_at_a_time", mesh::a_drain_evicts_one_daemon_at_a_time),
    ("mesh_an_unchanged_mesh_causes_no_writes", mesh::an_unchanged_mesh_causes_no_writes),
    ("files_writes_of_a_stable_copy_are_counted", files::writes_of_a_stable_copy_are_counted),
    (
        "faults_a_restarted_operator_keeps_the_status_of_an_unreachable_mesh",
        faults::a_restarted_operator_keeps_the_status_of_an_unreachable_mesh,
    ),
    ("pods_all_fields_reach_the_stateful_set", pods::all_fields_reach_the_stateful_set),
    ("zones_pods_without_their_zones_cause_a_warning", zones::pods_without_their_zones_cause_a_warning),
    ("pods_overrides_that_break_the_daemon_are_refused", pods::overrides_that_break_the_daemon_are_refused),
    ("pods_an_unreadable_size_stalls_only_its_own_mesh", pods::an_unreadable_size_stalls_only_its_own_mesh),
    ("sidecars_pods_with_the_label_get_one", sidecars::pods_with_the_label_get_one),
    ("sidecars_inject_adds_the_same", sidecars::inject_adds_the_same),
    ("sidecars_pods_stay_in_their_class", injection::pods_stay_in_their_class),
    ("sidecars_get_their_share_of_a_pod_level_limit", injection::a_sidecar_gets_its_share_of_a_pod_level_limit),
    ("sidecars_pods_keep_derived_limits", pod_limits::they_are_kept),
    ("sidecars_pods_fit_derived_limits_to_limit_ranges", pod_limits::they_fit_limit_ranges),
    ("sidecars_pods_get_derived_limits_since_1_37", pod_limits::they_begin_with_1_37),
    ("sidecars_inject_derives_limits_again", pod_limits::inject_derives_them_again),
    ("sidecars_keep_a_memory_limit_of_the_user", injection::inject_keeps_a_memory_limit_of_the_user),
    ("sidecars_pods_stay_within_limit_ranges_and_quotas", injection::pods_stay_within_limit_ranges_and_quotas),
    ("sidecars_pods_may_have_what_the_sidecar_brings", injection::pods_may_have_what_the_sidecar_brings),
    ("sidecars_pods_get_the_chosen_form_of_octet_streams", injection::pods_get_the_chosen_form_of_octet_streams),
    ("sidecars_edited_output_is_injected_again", injection::inject_follows_changes_of_its_output),
    ("files_pods_get_a_follower_and_stay_restricted", files::pods_get_a_follower_and_stay_restricted),
    (
        "files_pods_with_files_stay_in_their_class_and_limit_ranges",
        files::pods_with_files_stay_in_their_class_and_limit_ranges,
    ),
    ("files_a_mount_path_in_use_is_refused", files::a_mount_path_in_use_is_refused),
    ("autoscaling_small_files_request_little_cpu", autoscaling::small_files_request_little_cpu),
    ("autoscaling_check_names_a_target_out_of_reach", autoscaling::check_names_a_target_out_of_reach),
    ("takeover_of_the_volumes_of_charts", takeover::of_the_volumes_of_charts),
    ("takeover_with_a_rollout_and_a_signal", takeover::with_a_rollout_and_a_signal),
    ("takeover_with_latest_lets_the_follower_choose", takeover::with_latest_lets_the_follower_choose),
    ("takeover_with_latest_tells_of_other_inputs", takeover::with_latest_tells_of_other_inputs),
    ("takeover_with_later_mounts_creates_their_mount_points", takeover::with_later_mounts_creates_their_mount_points),
    ("takeover_stays_in_the_namespace_of_the_mesh", takeover::stays_in_the_namespace_of_the_mesh),
    ("files_a_signal_that_overrides_the_pod_is_named", takeover::a_signal_that_overrides_the_pod_is_named),
    ("files_a_private_mode_needs_a_group", files::a_private_mode_needs_a_group),
    ("files_inject_follows_changes_of_files", files::inject_follows_changes_of_files),
    ("files_wait_distrusts_a_status_that_lacks_a_running_pod", files::wait_distrusts_a_status_that_lacks_a_running_pod),
    ("files_only_meshes_with_files_admit_the_operator", files::only_meshes_with_files_admit_the_operator),
    ("sidecars_pods_policies_are_applied_unchanged", injection::policies_are_applied_unchanged),
    ("sidecars_pods_without_one_are_reported", sidecars::pods_without_one_are_reported),
    ("sidecars_credentials_come_and_go_with_the_field", sidecars::credentials_come_and_go_with_the_field),
    ("sidecars_clients_come_and_go_with_their_entry", sidecars::clients_come_and_go_with_their_entry),
    ("sidecars_pods_that_get_none_are_refused", sidecars::pods_that_get_none_are_refused),
    (
        "sidecars_an_image_is_handed_out_once_a_daemon_was_ready",
        sidecars::an_image_is_handed_out_once_a_daemon_was_ready,
    ),
    (
        "applications_pods_get_the_credentials_of_their_service_account",
        applications::pods_get_the_credentials_of_their_service_account,
    ),
    (
        "applications_pods_of_another_namespace_ask_for_their_secret",
        applications::pods_of_another_namespace_ask_for_their_secret,
    ),
    ("entry_edits_pods_wait_only_for_their_own_entry", entry_edits::pods_wait_only_for_their_own_entry),
    ("entry_edits_pods_of_a_workload_get_their_new_entry", entry_edits::a_workload_gets_its_new_entry),
    (
        "entry_edits_pods_are_admitted_with_the_status_of_every_release",
        entry_edits::the_status_of_every_release_admits_pods,
    ),
    ("entry_edits_inject_waits_for_an_entry_or_warns", entry_edits::inject_waits_for_an_entry_or_warns),
    ("applications_entries_are_checked_and_removed", applications::entries_are_checked_and_removed),
    ("privileges_the_operator_writes_only_its_own_objects", privileges::the_operator_writes_only_its_own_objects),
    ("privileges_a_secret_of_somebody_else_is_a_conflict", privileges::a_secret_of_somebody_else_is_a_conflict),
    (
        "privileges_a_network_policy_comes_and_goes_with_its_field",
        privileges::a_network_policy_comes_and_goes_with_its_field,
    ),
    ("privileges_chosen_namespaces_need_only_roles", privileges::chosen_namespaces_need_only_roles),
    ("client_lifetimes_no_edit_seems_to_restrict_a_copy", client_lifetimes::no_edit_seems_to_restrict_a_copy),
    (
        "client_lifetimes_a_rotation_names_the_clients_and_the_deadline",
        client_lifetimes::a_rotation_names_the_clients_and_the_deadline,
    ),
    ("trust_stored_keys_sign_only_while_they_should", trust::stored_keys_sign_only_while_they_should),
    ("trust_keys_are_restored_into_a_new_cluster_and_rotated", trust::keys_are_restored_into_a_new_cluster_and_rotated),
    ("faults_a_restarted_operator_writes_nothing", faults::a_restarted_operator_writes_nothing),
    ("first_lists_a_late_one_changes_no_status", first_lists::a_late_one_changes_no_status),
    ("installation_deleted_meshes_leave_no_metrics", installation::deleted_meshes_leave_no_metrics),
    (
        "first_lists_a_failing_one_hides_no_daemon_and_lifts_no_block",
        first_lists::a_failing_one_hides_no_daemon_and_lifts_no_block,
    ),
    ("mesh_an_outdated_status_is_recognisable", mesh::an_outdated_status_is_recognisable),
    ("mesh_kubectl_scale_works", mesh::kubectl_scale_works),
    ("mesh_only_some_changes_restart_pods", mesh::only_some_changes_restart_pods),
    ("mesh_objects_are_deleted_with_their_overlay_node", mesh::objects_are_deleted_with_their_overlay_node),
    ("faults_a_name_conflict_stalls", faults::a_name_conflict_stalls),
    (
        "faults_nobody_is_advised_to_delete_objects_of_kubernetes",
        faults::nobody_is_advised_to_delete_objects_of_kubernetes,
    ),
    ("faults_changed_objects_are_restored", faults::changed_objects_are_restored),
    ("pod_certificates_no_secret_contains_a_key", pod_certificates::no_secret_contains_a_key),
    ("pod_certificates_only_pods_of_a_mesh_get_certificates", pod_certificates::only_pods_of_a_mesh_get_certificates),
    ("pod_certificates_a_restored_mesh_starts", pod_certificates::a_restored_mesh_starts),
    ("pod_certificates_an_orphaned_mesh_is_adopted", pod_certificates::an_orphaned_mesh_is_adopted),
    ("pod_certificates_auto_follows_the_cluster", pod_certificates::auto_follows_the_cluster),
    ("faults_a_missing_ca_is_not_replaced", faults::a_missing_ca_is_not_replaced),
    ("faults_all_name_conflicts_are_reported", faults::all_name_conflicts_are_reported),
    ("faults_a_stalled_mesh_still_gets_tokens", faults::a_stalled_mesh_still_gets_tokens),
    ("faults_added_fields_are_removed", faults::added_fields_are_removed),
    (
        "faults_renewal_needs_no_configuration_and_says_when_it_stops",
        faults::renewal_needs_no_configuration_and_says_when_it_stops,
    ),
    ("restarts_unready_daemons_are_replaced_one_at_a_time", restarts::unready_daemons_are_replaced_one_at_a_time),
    ("admission_a_rewritten_image_blocks_no_upgrade", admission::a_rewritten_image_blocks_no_upgrade),
    (
        "admission_a_rewritten_image_hides_no_edit_and_causes_no_writes",
        admission::a_rewritten_image_hides_no_edit_and_causes_no_writes,
    ),
    ("degraded_after_a_crash_beside_an_only_copy", degraded::after_a_crash_beside_an_only_copy),
    ("degraded_never_in_a_restart_for_a_new_ca", degraded::never_in_a_restart_for_a_new_ca),
    ("empty_objects_keep_the_network_policy", empty_objects::keep_the_network_policy),
    ("empty_objects_get_their_defaults", empty_objects::get_their_defaults),
    ("check_needs_only_the_role_view", check::needs_only_the_role_view),
    (
        "check_calls_a_mesh_unmanaged_only_if_it_sees_all_operators",
        check::calls_a_mesh_unmanaged_only_if_it_sees_all_operators,
    ),
    ("check_finds_a_stopped_operator_and_missing_permissions", check::finds_a_stopped_operator_and_missing_permissions),
    ("operations_every_alert_has_a_runbook_and_a_test", operations::every_alert_has_a_runbook_and_a_test),
    ("operations_a_paused_mesh_only_gets_credentials", operations::a_paused_mesh_only_gets_credentials),
    (
        "operations_check_names_a_removal_that_a_pause_holds_back",
        operations::check_names_a_removal_that_a_pause_holds_back,
    ),
    ("operations_the_client_service_can_be_exposed", operations::the_client_service_can_be_exposed),
    ("operations_meshes_are_upgraded_in_turn", operations::meshes_are_upgraded_in_turn),
    ("releases_their_values_render_the_same_chart", releases::their_values_render_the_same_chart),
    ("releases_their_statuses_are_read", releases::their_statuses_are_read),
    (
        "releases_secrets_and_configuration_of_0_1_are_converted",
        releases::secrets_and_configuration_of_0_1_are_converted,
    ),
    ("releases_a_daemon_before_0_12_stalls_its_mesh", releases::a_daemon_before_0_12_stalls_its_mesh),
    ("releases_a_budget_of_an_administrator_stays", releases::a_budget_of_an_administrator_stays),
    ("installation_metrics_name_a_mesh_that_is_not_ready", installation::metrics_name_a_mesh_that_is_not_ready),
    ("installation_a_second_one_does_not_run", installation::a_second_one_does_not_run),
    ("installation_a_ca_that_daemons_refuse_is_reported", installation::a_ca_that_daemons_refuse_is_reported),
    ("installation_openshift_lets_the_operator_adopt_objects", installation::openshift_lets_the_operator_adopt_objects),
    ("shortage_an_exceeded_quota_is_reported_while_it_lasts", shortage::an_exceeded_quota_is_reported_while_it_lasts),
    ("shortage_rejected_pods_are_reported", shortage::rejected_pods_are_reported),
    ("size_the_largest_mesh_with_the_longest_names_fits", size::the_largest_mesh_with_the_longest_names_fits),
    ("invalid_files_an_application_keeps_its_previous_ones", invalid_files::an_application_keeps_its_previous_ones),
    ("status_no_character_stops_a_write", status::no_character_stops_a_write),
    ("status_normal_events_crowd_out_no_warning", status::normal_events_crowd_out_no_warning),
    (
        "kubeconfigs_every_command_asks_the_same_cluster_as_kubectl",
        kubeconfigs::every_command_asks_the_same_cluster_as_kubectl,
    ),
    ("kubeconfigs_errors_have_no_secrets", kubeconfigs::errors_have_no_secrets),
    ("kubeconfigs_a_failed_connection_names_its_cause", kubeconfigs::a_failed_connection_names_its_cause),
    (
        "kubeconfigs_check_tells_a_wrong_context_from_a_wrong_token",
        kubeconfigs::check_tells_a_wrong_context_from_a_wrong_token,
    ),
    ("kubeconfigs_an_error_of_a_proxy_is_explained", kubeconfigs::an_error_of_a_proxy_is_explained),
    ("credentials_are_those_of_kubectl", credentials::are_those_of_kubectl),
    ("credentials_errors_name_the_field", credentials::errors_name_the_field),
    ("credentials_a_plugin_runs_as_with_kubectl", credentials::a_plugin_runs_as_with_kubectl),
    (
        "credentials_an_expired_or_refused_token_is_renewed_once",
        credentials::an_expired_or_refused_token_is_renewed_once,
    ),
    ("credentials_a_plugin_ends_with_the_timeout", credentials::a_plugin_ends_with_the_timeout),
    ("credentials_check_says_that_it_waits_for_a_plugin", credentials::check_says_that_it_waits_for_a_plugin),
    ("contexts_every_command_uses_the_chosen_one", contexts::every_command_uses_the_chosen_one),
    ("status_values_that_end_by_default_are_announced", status::values_that_end_by_default_are_announced),
    ("status_helm_waits_for_the_first_one", status::helm_waits_for_the_first_one),
    ("status_a_switch_without_a_value_gets_a_warning", status::a_switch_without_a_value_gets_a_warning),
    ("leader_a_standby_takes_over", leader::a_standby_takes_over),
    ("leader_a_leader_without_its_lease_exits", leader::a_leader_without_its_lease_exits),
    ("leader_a_leader_without_api_server_exits", leader::a_leader_without_api_server_exits),
    ("chart_it_can_be_installed_again", chart::it_can_be_installed_again),
    ("chart_optional_objects_depend_on_values", chart::optional_objects_depend_on_values),
    // Ignored: cert-manager takes minutes to compile, and Kubernetes a minute to create the pods.
    ("cert_manager_issues_and_renews_the_ca", trust::cert_manager_issues_and_renews_the_ca),
    ("thousand_pods_are_told_of_a_change", size::thousand_pods_are_told_of_a_change),
    // The last one: from then on, the cluster looks like OpenShift.
    ("mesh_openshift_assigns_the_users_of_pods", mesh::openshift_assigns_the_users_of_pods),
];

/// The beginnings of cases that need admission policies or pod certificates, which the oldest Kubernetes lacks.
const NEWEST_ONLY: &[&str] = &[
    "admission_",
    "degraded_never_",
    "pod_certificates_",
    "sidecars_pods_",
    "sidecars_inject_",
    "sidecars_get_their_share_",
    "shortage_rejected_",
    "files_pods_",
    "files_a_",
    "autoscaling_",
    "takeover_of_",
    "takeover_with_",
    "applications_pods_",
    "entry_edits_pods_",
    "privileges_the_operator_",
];

pub(crate) fn suite() -> Suite {
    let mut cases = CASES.to_vec();
    cases.retain(|(name, _)| !(Kubernetes::is_oldest() && NEWEST_ONLY.iter().any(|start| name.starts_with(start))));
    Suite::new("control_plane", World::start, &cases).ignoring("cert_manager_").ignoring("thousand_pods_")
}
