//! Prints the artifacts generated from the API types. `crdgen crd` and `crdgen cluster-crd` print the CRDs as
//! YAML, `crdgen reference` prints the policy reference, `crdgen file-reference` prints the configuration file
//! reference, and `crdgen schemas` prints the JSON schemas of a policy, a cluster policy and a configuration file.

use std::{error::Error, io::Write, process::ExitCode};

use serde_json::{Value, json};

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let text = match std::env::args().nth(1).as_deref() {
        Some("crd") => serde_yaml::to_string(&crds::generate::policy_crd()?)?,
        Some("cluster-crd") => serde_yaml::to_string(&crds::generate::cluster_policy_crd()?)?,
        Some("reference") => crds::generate::policy_reference(),
        Some("file-reference") => crds::generate::file_reference(),
        Some("schemas") => {
            let schema = |crd: &Value| crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone();
            let crd = crds::generate::offline_policy_crd()?;
            let cluster = crds::generate::offline_cluster_policy_crd()?;
            json!([schema(&crd), schema(&cluster), crds::generate::config_schema()]).to_string()
        }
        _ => {
            std::io::stderr()
                .write_all(b"usage: crdgen crd|cluster-crd|reference|file-reference|schemas\n")?;
            return Ok(ExitCode::from(2));
        }
    };
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}
