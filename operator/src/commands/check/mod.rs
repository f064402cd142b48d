//! `overlay-operator check`: examines an installation and its meshes, and says what to do about each problem.
//!
//! The command first reads everything that it needs into `Facts`. The checks then turn these facts into a `Report`,
//! without I/O. A fact may be unknown: if the user may not read Secrets, for example, the checks of the keys are
//! skipped, and the other checks still run.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `request` | sends requests that may be forbidden |
//! | `permissions`, `daemons`, `templates` | read the operator's permissions, the daemons' metrics, and pod templates |
//! | `gather`, `facts` | collect the facts |
//! | `installation` | checks the cluster, the CRD, the operator and its keys |
//! | `credentials`, `versions`, `meshes`, `conditions` | check the meshes |
//! | `sidecars`, `autoscalers`, `files` | check the applications |
//! | `report` | collects and prints the findings |
//!
//! A *finding* is one result in the report: ok, skipped, a warning or an error.

mod request;
mod permissions;
mod daemons;
mod templates;
mod gather;
mod facts;
mod installation;
mod credentials;
mod versions;
mod meshes;
mod conditions;
mod sidecars;
mod autoscalers;
mod files;
mod report;

use std::process::ExitCode;

use overlay_api::k8s::client_error::{CHOOSE_CLUSTER, ConnectError, NO_CLUSTER};
use overlay_api::k8s::cluster::ClusterArgs;
use overlay_api::k8s::namespace;
use overlay_process::stderr::print_line;
use overlay_process::stdout::write_text;
use serde_json::json;

use self::facts::Facts;
use self::gather::Scope;
use self::report::Report;
use self::request::Unknown;

/// Check the installation and the meshes of a cluster, and say what to do about each problem
///
/// Uses your kubeconfig, and changes nothing. What your permissions do not allow is reported as skipped. The exit code
/// is 1 if there is an error, and 0 if there are at most warnings.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Check only the meshes of this namespace [default: all, or that of your kubeconfig if you may not list all]
    #[arg(long, short, value_name = "NAMESPACE", value_parser = namespace::parse)]
    namespace: Option<String>,
    /// The operator's namespace [default: where its Deployment is, or overlay-system]
    #[arg(long, value_name = "NAMESPACE", value_parser = namespace::parse)]
    operator_namespace: Option<String>,
    /// Check no meshes, and take your own permissions in these namespaces, or in all, for the operator's. For helm test
    #[arg(long, value_name = "NAMESPACES", num_args = 0.., value_delimiter = ',', value_parser = namespace::parse, conflicts_with = "namespace")]
    as_operator: Option<Vec<String>>,
    /// The output format
    #[arg(long, short, value_enum, default_value_t = Format::Text)]
    output: Format,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    /// A line for each finding
    Text,
    /// One JSON object
    Json,
}

/// Runs the command to its end, and prints the report to standard output.
pub async fn run(Args { namespace, operator_namespace, as_operator, output, cluster }: Args) -> ExitCode {
    let report = examine(&cluster, Scope { namespace, operator_namespace, as_operator }).await;
    let text = match output {
        Format::Text => report.to_string(),
        // `format` is the version of this JSON output.
        Format::Json => format!("{}\n", json!({ "format": 1, "ok": report.is_ok(), "findings": report.findings() })),
    };
    if let Err(error) = write_text(&mut std::io::stdout(), &text) {
        print_line(format_args!("error: cannot write the report: {error}"));
        return ExitCode::FAILURE;
    }
    if report.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Gathers the facts and judges them, or reports why there are none.
async fn examine(cluster: &ClusterArgs, scope: Scope) -> Report {
    const TRY_KUBECTL: &str =
        "see whether `kubectl version` works, whether KUBECONFIG names the right file, and whether you are logged in";
    let mut report = Report::default();
    let client = match cluster.client().await {
        Ok(client) => client,
        Err(ConnectError::NoCluster) => {
            report.section("cluster").error(NO_CLUSTER, CHOOSE_CLUSTER);
            return report;
        }
        Err(error) => {
            report.section("cluster").error(format!("cannot use the kubeconfig: {error}"), TRY_KUBECTL);
            return report;
        }
    };
    match gather::gather(&client, scope).await {
        Ok(facts) => judge(&facts, &mut report),
        Err(Unknown::Unauthorized(refusal)) => report.section("cluster").error(
            format!("your credentials are refused: {refusal}"),
            "log in to the cluster again, and see whether `kubectl version` works",
        ),
        Err(unknown) => {
            report.section("cluster").error(format!("cannot read from the API server: {unknown}"), TRY_KUBECTL)
        }
    }
    report
}

/// Runs all checks. The installation comes first, so that the report lists causes before their effects.
///
/// `section` begins a section of the report. A check that gets the plain `report` adds to the section before it.
fn judge(facts: &Facts, report: &mut Report) {
    installation::cluster(facts, report.section("cluster"));
    installation::crd(facts, report.section("crd"));
    installation::operator(facts, report.section("operator"));
    installation::permissions(facts, report.section("permissions"));
    installation::injection(facts, report.section("injection"));
    installation::keys(facts, report.section("certificates"));
    if let Some(workloads) = &facts.workloads {
        credentials::secrets(workloads, report);
        credentials::rotation(workloads, report);
        credentials::left_behind(facts, report);
        credentials::expiry(facts, workloads, report);
        versions::versions(workloads, report.section("versions"));
        meshes::meshes(facts, workloads, report.section("meshes"));
        sidecars::pods(workloads, report.section("sidecars"));
        sidecars::templates(workloads, report);
        sidecars::autoscalers(workloads, report);
        files::files(workloads, report.section("files"));
    }
}

#[cfg(test)]
mod tests;
