//! A sidecar's report -> whether it runs what its policy says. Pure.

use std::collections::BTreeSet;

use crds::admin::{RefusedConfiguration, SidecarStatus, configuration_hash};

/// Most characters of a sidecar's words that are repeated: any program in the pod may have written them.
const LONGEST_REASON: usize = 300;

/// What sidecars without `/status` report about their configuration, in their metrics.
const GENERATION: &str = "sidecar_config_generation ";
const LAST_RELOAD_SUCCESS: &str = "sidecar_config_last_reload_success ";

/// The configuration that the sidecars of a policy are to run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredConfig {
    /// Of the policy that it was made from.
    pub generation: i64,
    /// Of each version: a sidecar runs the newest that it knows.
    pub hashes: BTreeSet<String>,
}

impl DesiredConfig {
    /// `versions` are the texts in the policy's ConfigMap.
    pub fn new<'a>(generation: i64, versions: impl IntoIterator<Item = &'a String>) -> Self {
        let hashes = versions.into_iter().map(|version| configuration_hash(version)).collect();
        Self { generation, hashes }
    }
}

/// What a sidecar reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SidecarReport {
    Status(SidecarStatus),
    /// From a release without `/status`.
    Metrics {
        generation: i64,
        last_reload_success: bool,
    },
}

/// What does not work in a sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remark {
    pub text: String,
    /// A part of its configuration does not work for want of an identity.
    pub lacks_identity: bool,
}

/// What a sidecar runs, compared with what it should.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Running {
    Current,
    /// It refused the current configuration, for this reason, and keeps the previous one.
    Refused(String),
    /// The present configuration has not reached it.
    Former,
}

impl SidecarReport {
    pub(super) fn of_status(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok().map(Self::Status)
    }

    /// Reads the few lines that matter, wherever the text may end.
    pub(super) fn of_metrics(body: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(body);
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        let (generation, success): (i64, i64) = (value(GENERATION)?, value(LAST_RELOAD_SUCCESS)?);
        Some(Self::Metrics { generation, last_reload_success: success == 1 })
    }

    pub fn running(&self, desired: &DesiredConfig) -> Running {
        match self {
            Self::Status(status) => {
                let refused = |refused: &&RefusedConfiguration| desired.hashes.contains(&refused.hash);
                if status.hash.as_ref().is_some_and(|hash| desired.hashes.contains(hash)) {
                    Running::Current
                } else if let Some(refused) = status.refused.iter().find(refused) {
                    Running::Refused(printable(&refused.problems.join("; ")))
                } else {
                    Running::Former
                }
            }
            Self::Metrics { last_reload_success: false, .. } => {
                Running::Refused("its log says why".to_owned())
            }
            Self::Metrics { generation, .. } if *generation == desired.generation => Running::Current,
            Self::Metrics { .. } => Running::Former,
        }
    }

    /// Generation of the policy that the configuration in use was made from.
    pub fn generation(&self) -> Option<i64> {
        match self {
            Self::Status(status) => status.generation,
            Self::Metrics { generation, .. } => Some(*generation),
        }
    }

    /// What does not work in the sidecar, if anything.
    pub fn remark(&self) -> Option<Remark> {
        match self {
            Self::Status(status) if !status.remarks.is_empty() => Some(Remark {
                text: printable(&status.remarks.join("; ")),
                lacks_identity: status.lacks_identity,
            }),
            Self::Status(_) | Self::Metrics { .. } => None,
        }
    }

    /// Returns `true` while the sidecar has not finished its start.
    pub fn is_starting(&self) -> bool {
        matches!(self, Self::Status(status) if status.starting)
    }

    /// The sidecar's release, if it reports it.
    pub fn version(&self) -> Option<String> {
        match self {
            Self::Status(status) => Some(printable(&status.version)).filter(|version| !version.is_empty()),
            Self::Metrics { .. } => None,
        }
    }
}

/// One line of bounded length.
fn printable(text: &str) -> String {
    let plain = text.chars().map(|character| if character.is_control() { ' ' } else { character });
    plain.take(LONGEST_REASON).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn desired() -> DesiredConfig {
        DesiredConfig::new(7, [&"new, first version".to_owned(), &"new, second version".to_owned()])
    }

    fn status(in_use: &str, refused: &str) -> SidecarReport {
        let refused =
            json!([{"hash": configuration_hash(refused), "problems": ["port 80 is taken\n\u{1b}[31m"]}]);
        let status = json!({"generation": 7, "hash": configuration_hash(in_use), "refused": refused});
        SidecarReport::of_status(status.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn a_sidecar_is_current_by_what_it_runs_and_not_by_a_generation() {
        for (in_use, refused, running) in [
            ("new, first version", "old", Running::Current),
            ("new, second version", "old", Running::Current),
            ("old", "older", Running::Former),
            ("old", "new, second version", Running::Refused("port 80 is taken  [31m".to_owned())),
        ] {
            assert_eq!(status(in_use, refused).running(&desired()), running, "{in_use}, {refused}");
        }
    }

    #[test]
    fn a_sidecar_without_a_status_is_judged_by_its_metrics() {
        let metrics = |generation: i64, success: i64| {
            let text = format!(
                "# TYPE sidecar_config_generation gauge\nsidecar_config_last_reload_success {success}\n\
                 sidecar_config_generation {generation}\nsidecar_http_req"
            );
            SidecarReport::of_metrics(text.as_bytes()).unwrap().running(&desired())
        };
        assert_eq!(metrics(7, 1), Running::Current);
        assert_eq!(metrics(6, 1), Running::Former);
        assert_eq!(metrics(6, 0), Running::Refused("its log says why".to_owned()));
        assert_eq!(SidecarReport::of_metrics(b"another program's metrics 1\n"), None);
    }

    #[test]
    fn the_words_of_a_pod_are_bounded() {
        let long = json!({"refused": [{"hash": configuration_hash("new, first version"), "problems": ["x".repeat(9999)]}]});
        let report = SidecarReport::of_status(long.to_string().as_bytes()).unwrap();
        assert_eq!(report.remark(), None);
        assert_eq!(report.running(&desired()), Running::Refused("x".repeat(LONGEST_REASON)));
    }
}
