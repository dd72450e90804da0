//! `kubectl sidecar suggest`: prints a first policy for a workload, from the addresses in its pod template.
//!
//! Any value of a variable or an argument may be a password. The output therefore never contains a part of one:
//! it names the variable, and the Service that it was found to refer to.

mod objects;
mod plan;
mod protocol;
mod render;
mod workload;

use std::{io::Write, path::PathBuf};

use anyhow::bail;
use clap::Args;

use self::{objects::Objects, plan::Suggestion, workload::Workload};
use crate::{
    cluster::{
        connection::{ConnectionArgs, connect},
        error::ClusterError,
        targets::Target,
    },
    manifests::{
        documents::all_objects,
        policies::{PolicyError, load_files},
    },
};

/// Arguments of `kubectl sidecar suggest`.
#[derive(Debug, Clone, Args)]
pub struct SuggestArgs {
    /// Name of a pod, or a workload such as deploy/web; with --filename, the default is every workload
    #[arg(value_name = "POD|TYPE/NAME", required_unless_present = "files")]
    pub reference: Option<String>,

    /// Read workloads, Services and ConfigMaps from these manifests instead of the cluster; use - for standard input
    #[arg(short, long = "filename", value_name = "FILE", num_args = 1..)]
    pub files: Vec<PathBuf>,
}

/// Prints a policy and an annotation for each workload that calls a Service.
pub async fn suggest(args: &SuggestArgs, flags: &ConnectionArgs, out: impl Write) -> anyhow::Result<()> {
    let target = args.reference.as_deref().map(Target::parse).transpose()?;
    let (workloads, objects) = match &target {
        Some(target) if args.files.is_empty() => read_cluster(target, flags).await?,
        _ => read_files(&args.files, flags.namespace())?,
    };
    let suggestions = Suggestion::for_workloads(&workloads, target.as_ref(), &objects);
    if suggestions.is_empty() {
        let subject = match target {
            Some(target) if args.files.is_empty() => target.to_string(),
            Some(target) => format!("these files for {target}"),
            None => "these files".to_owned(),
        };
        bail!(
            "found no pod template in {subject}: pass the workload that makes the calls, such as a Deployment"
        );
    }
    Ok(render::write_suggestions(&suggestions, out)?)
}

fn read_files(files: &[PathBuf], namespace: Option<&str>) -> anyhow::Result<(Vec<Workload>, Objects)> {
    let files = load_files(files)?;
    if !files.unreadable.is_empty() {
        bail!(PolicyError::Invalid(files.unreadable));
    }
    let manifests: Vec<_> =
        all_objects(&files.documents).filter(|object| object["kind"] != "Secret").collect();
    let workloads = manifests.iter().flat_map(|object| Workload::find_all(object, namespace)).collect();
    Ok((workloads, Objects::from_manifests(&manifests, &files.policies, namespace)))
}

async fn read_cluster(
    target: &Target<'_>,
    flags: &ConnectionArgs,
) -> Result<(Vec<Workload>, Objects), ClusterError> {
    let connection = connect(flags)?;
    let object = serde_json::json!(target.fetch_object(&connection).await?);
    let workloads = Workload::find_all(&object, Some(&connection.namespace));
    let objects = Objects::from_cluster(&connection, &workloads).await?;
    Ok((workloads, objects))
}
