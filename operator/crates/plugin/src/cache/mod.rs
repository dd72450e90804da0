//! `kubectl sidecar cache`: inspects, fills and empties a cache group. `status` reads the members' metrics. The
//! others run `sidecar cache` in pods, so the user needs exec permission.

mod group;
mod status;

use std::{
    io::{self, Write},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use crds::names::SIDECAR_CONTAINER;
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, api::AttachParams};
use operator_diagnosis::errors::format_error_chain;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::timeout,
};

use self::group::{Group, Member};
use super::{
    OutputArgs,
    cluster::{
        connection::{self, Connection, ConnectionArgs},
        pod_proxy::MAX_CONCURRENT_QUERIES,
        targets::{POD, Target},
    },
};

/// A connection may be silent for twice this time, which must exceed the minute between an exec's pings.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);
const PURGE_TIMEOUT: Duration = Duration::from_secs(300);

/// Arguments of `kubectl sidecar cache`.
#[derive(Debug, Clone, Args)]
pub struct CacheArgs {
    #[command(subcommand)]
    action: CacheAction,
}

#[derive(Debug, Clone, Subcommand)]
enum CacheAction {
    /// Show each member's usage and hits; exit with status 1 if a member is unavailable
    Status {
        #[command(flatten)]
        group: GroupArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Fetch objects until the members have them, and fail if some cannot be cached
    Warm(WarmArgs),
    /// Delete everything that the members have cached; exit with status 1 unless all have done so
    Purge(GroupArgs),
}

#[derive(Debug, Clone, Args)]
struct GroupArgs {
    /// Name of the group: the members' Helm release, their cache.name, or else their policy
    #[arg(id = "cache_group", value_name = "GROUP")]
    name: String,

    /// Listener whose cache to use, if several have a group
    #[arg(long, value_name = "NAME")]
    listener: Option<String>,
}

#[derive(Debug, Clone, Args)]
struct WarmArgs {
    #[command(flatten)]
    group: GroupArgs,

    /// Bucket to read, with an optional key prefix
    #[arg(value_name = "BUCKET[/PREFIX]")]
    objects: String,

    /// Reader of the group whose sidecar fetches the objects, with its own AWS identity [default: a member]
    #[arg(long = "through", value_name = "POD|TYPE/NAME")]
    reference: Option<String>,

    /// Options for `sidecar cache warm`, such as --host
    #[arg(last = true, value_name = "OPTION")]
    options: Vec<String>,
}

/// Runs a subcommand with the caller's credentials.
pub async fn cache(
    args: &CacheArgs,
    flags: &ConnectionArgs,
    out: impl Write,
    notes: impl Write,
) -> Result<()> {
    let connection = connection::connect(&flags.with_default_timeout(REQUEST_TIMEOUT))?;
    let (CacheAction::Status { group, .. }
    | CacheAction::Warm(WarmArgs { group, .. })
    | CacheAction::Purge(group)) = &args.action;
    let group = Group::find(&connection, &group.name, group.listener.as_deref()).await?;
    match &args.action {
        CacheAction::Status { output, .. } => status::print(&connection, &group, *output, out).await,
        CacheAction::Warm(args) => warm(&connection, &group, args, flags, out, notes).await,
        CacheAction::Purge(_) => purge(&connection, &group, out).await,
    }
}

/// Reads the objects in one pod, whose sidecar passes each read to the member that owns it in each zone.
async fn warm(
    connection: &Connection,
    group: &Group,
    args: &WarmArgs,
    flags: &ConnectionArgs,
    out: impl Write,
    mut notes: impl Write,
) -> Result<()> {
    for member in &group.members {
        if let Some(reason) = &member.down_reason {
            writeln!(notes, "warning: member {} gets no objects: {reason}", member.pod)?;
        }
    }
    let running = group.members.iter().find(|member| member.down_reason.is_none());
    let mut pod = running.context("no member is running; start one, and try again")?.pod.clone();
    let mut hint = "; if the members have no AWS identity, name a reader's pod with --through";
    if let Some(reference) = &args.reference {
        pod = Target::parse(reference)?.select_injected_pod(connection, flags, &mut notes).await?;
        let reader = Target { kind: &POD, name: &pod }.fetch_pod(connection).await?;
        group.ensure_used_by(connection, &reader).await?;
        hint = "";
    }
    let mut command = vec!["warm", "--listener", &group.listener];
    command.extend(args.options.iter().map(String::as_str));
    command.extend(["--", &args.objects]);
    ensure!(
        run_in_sidecar(connection, &pod, &command, out, notes).await?,
        "warming failed in pod {pod}{hint}"
    );
    Ok(())
}

async fn purge(connection: &Connection, group: &Group, mut out: impl Write) -> Result<()> {
    let purges = stream::iter(&group.members).map(|member| purge_member(connection, member, &group.listener));
    let results: Vec<_> = purges.buffered(MAX_CONCURRENT_QUERIES).collect().await;
    let mut failed = Vec::new();
    let mut report = String::new();
    for (Member { pod, .. }, result) in group.members.iter().zip(results) {
        let summary = result.unwrap_or_else(|error| {
            failed.push(pod.as_str());
            format!("not purged: {}", format_error_chain(&*error))
        });
        report.extend(summary.lines().map(|line| format!("{pod}: {line}\n")));
    }
    // A closed pipe counts as success, so it must not hide a failure.
    let printed = out.write_all(report.as_bytes());
    ensure!(
        failed.is_empty(),
        "{} may still have cached data; fix the cause, and purge again",
        failed.join(", ")
    );
    Ok(printed?)
}

async fn purge_member(connection: &Connection, member: &Member, listener: &str) -> Result<String> {
    if let Some(reason) = &member.down_reason {
        bail!("{reason}");
    }
    let mut summary = Vec::new();
    let mut errors = Vec::new();
    let command = ["purge", "--listener", listener];
    let run = run_in_sidecar(connection, &member.pod, &command, &mut summary, &mut errors);
    let is_purged = timeout(PURGE_TIMEOUT, run).await.context("the member did not answer")??;
    ensure!(is_purged, "the command failed: {}", String::from_utf8_lossy(errors.trim_ascii()));
    Ok(String::from_utf8_lossy(&summary).into_owned())
}

/// Runs `sidecar cache ARGUMENTS` in a pod, and returns whether it exited with status 0.
async fn run_in_sidecar(
    connection: &Connection,
    pod: &str,
    arguments: &[&str],
    out: impl Write,
    errors: impl Write,
) -> Result<bool> {
    let pods = Api::<Pod>::namespaced(connection.client.clone(), &connection.namespace);
    let command = [&["/sidecar", "cache"], arguments].concat();
    let process = pods.exec(pod, command, &AttachParams::default().container(SIDECAR_CONTAINER)).await;
    let mut process = process.with_context(|| {
        format!("failed to run a command in pod {pod}, which needs permission to get and create pods/exec")
    })?;
    tokio::try_join!(copy(process.stdout(), out), copy(process.stderr(), errors))?;
    let status = process.take_status().context("the command has no exit status")?.await;
    let status = status.with_context(|| format!("the connection to pod {pod} was lost; try again"))?;
    match (status.status.as_deref(), status.reason.as_deref()) {
        (Some("Success"), _) => Ok(true),
        (_, Some("NonZeroExitCode")) => Ok(false),
        _ => bail!("failed to run a command in pod {pod}: {}", status.message.unwrap_or_default()),
    }
}

async fn copy(from: Option<impl AsyncRead + Unpin>, mut to: impl Write) -> io::Result<()> {
    let Some(mut from) = from else { return Ok(()) };
    let mut buffer = [0; 1024];
    loop {
        match from.read(&mut buffer).await? {
            0 => return to.flush(),
            count => to.write_all(&buffer[..count])?,
        }
    }
}
