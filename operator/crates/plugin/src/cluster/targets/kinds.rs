//! The resource types that can stand for pods on the command line.

use kube::api::{ApiResource, GroupVersionKind};

/// A resource type, and the way to find the pods of its objects.
#[derive(Debug, PartialEq, Eq, derive_ctor::ctor)]
#[ctor(const new)]
pub(crate) struct ResourceKind {
    pub(crate) kind: &'static str,
    group: &'static str,
    version: &'static str,
    short_name: Option<&'static str>,
    pub(super) pods: PodLookup,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PodLookup {
    /// The object is the pod.
    Itself,
    /// `spec.selector` is a LabelSelector.
    LabelSelector,
    /// `spec.selector` is a map of labels.
    LabelMap,
    /// The pods belong to the Jobs in `status.active`.
    ActiveJobs,
    /// The pods have this label, with the object's name as its value.
    NameLabel(&'static str),
}

pub(crate) const POD: ResourceKind = ResourceKind::new("Pod", "", "v1", Some("po"), PodLookup::Itself);

pub(crate) static KINDS: [ResourceKind; 10] = [
    POD,
    ResourceKind::new("Deployment", "apps", "v1", Some("deploy"), PodLookup::LabelSelector),
    ResourceKind::new("StatefulSet", "apps", "v1", Some("sts"), PodLookup::LabelSelector),
    ResourceKind::new("DaemonSet", "apps", "v1", Some("ds"), PodLookup::LabelSelector),
    ResourceKind::new("ReplicaSet", "apps", "v1", Some("rs"), PodLookup::LabelSelector),
    ResourceKind::new("Job", "batch", "v1", None, PodLookup::LabelSelector),
    ResourceKind::new("CronJob", "batch", "v1", Some("cj"), PodLookup::ActiveJobs),
    ResourceKind::new("ReplicationController", "", "v1", Some("rc"), PodLookup::LabelMap),
    ResourceKind::new("Service", "", "v1", Some("svc"), PodLookup::LabelMap),
    ResourceKind::new(
        "SparkApplication",
        "sparkoperator.k8s.io",
        "v1beta2",
        Some("sparkapp"),
        PodLookup::NameLabel("sparkoperator.k8s.io/app-name"),
    ),
];

impl ResourceKind {
    /// Finds a type by any of kubectl's spellings, such as `deploy`, `Deployment` or `deployments.v1.apps`.
    pub(crate) fn find(spelling: &str) -> Option<&'static Self> {
        let spelling = spelling.to_ascii_lowercase();
        let (name, qualifier) = spelling.split_once('.').unwrap_or((&spelling, ""));
        KINDS.iter().find(|kind| kind.has_name(name) && kind.has_qualifier(qualifier))
    }

    fn has_name(&self, name: &str) -> bool {
        self.short_name == Some(name) || name == self.singular() || name == self.api_resource().plural
    }

    fn has_qualifier(&self, qualifier: &str) -> bool {
        qualifier.is_empty()
            || qualifier == self.group
            || qualifier == format!("{}.{}", self.version, self.group)
    }

    pub(crate) fn singular(&self) -> String {
        self.kind.to_ascii_lowercase()
    }

    pub(super) fn abbreviation(&self) -> String {
        self.short_name.filter(|_| *self != POD).map_or_else(|| self.singular(), str::to_owned)
    }

    pub(crate) fn api_resource(&self) -> ApiResource {
        ApiResource::from_gvk(&GroupVersionKind::gvk(self.group, self.version, self.kind))
    }
}
