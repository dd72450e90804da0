//! Points a pod's containers at the listener of `spec.s3`, and gives the sidecar what it needs to verify them.
//!
//! EKS's webhook may run before or after this one, and may never see the sidecar. Each pass therefore decides
//! again from the variables that the containers have of their own.

mod case;
mod container;

pub use case::{ENDPOINT_VARIABLES, ROLE_ARN_VARIABLE};
pub use container::ADDED_VARIABLE;
pub(super) use container::injected_env_indices;
use crds::{
    names::{aws, volumes},
    policy::SidecarPolicySpec,
    s3_clients::{self, CONNECTION_VARIABLES, KEY_VARIABLES, POD_KEY_VARIABLES},
    units::HttpUrl,
};
use itertools::Itertools;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use self::{
    case::{
        AGENT_VARIABLES, Case, Credentials, ENDPOINT_VARIABLE, PodPlan, STATIC_VARIABLES,
        WEB_IDENTITY_VARIABLES, WEB_TOKEN_VARIABLE, has_reference, listener_url, own_scheme,
    },
    container::{Container, relay_variable, split_containers, text, variable},
};
use super::{
    InjectDecision, InjectRequest,
    credentials::REGION_VARIABLES,
    patch::{self, PatchOperation},
    pod::{PodView, name},
};

/// Go trusts the certificates in these directories, in addition to the system's bundle.
const TRUST_VARIABLE: &str = "SSL_CERT_DIR";
const GO_DEFAULT_TRUST: &str = "/etc/ssl/certs:/etc/pki/tls/certs";
/// object_store and rclone follow the endpoint, but need these for one with `http://`. Both affect only S3.
const PLAIN_HTTP_VARIABLES: [&str; 2] = ["AWS_ALLOW_HTTP", "RCLONE_S3_USE_PRESIGNED_REQUEST"];

const POD_KEY_ID: &str = "signed-by-sidecar";
const POD_UID_VARIABLE: &str = "SIDECAR_POD_UID";

/// How an injected pod uses `spec.s3`.
#[derive(Debug, Clone)]
pub struct S3Usage {
    pub store: HttpUrl,
    pub account: String,
    /// The names of the containers that call the listener.
    pub clients: Vec<String>,
    /// Why the first container bypasses the listener, if all do.
    pub(crate) bypass_reason: Option<String>,
    /// Whether neither the policy nor any container's `env` has credentials.
    pub lacks_identity: bool,
}

impl S3Usage {
    /// Returns `None` if the policy has no `s3`, or is that of permanent members.
    pub(crate) fn new(pod: &Value, spec: &SidecarPolicySpec) -> Option<Self> {
        let pod = PodView::new(pod);
        let plan = PodPlan::new(&pod, spec).filter(|plan| !plan.serves_readers())?;
        let mut credentials = plan.applications.iter().map(|(container, _)| plan.credentials_of(container));
        Some(Self {
            store: plan.store.clone(),
            account: pod.service_account().to_owned(),
            clients: plan.clients().map(|container| name(container.json).to_owned()).collect(),
            bypass_reason: bypass_reason(&plan),
            lacks_identity: plan.s3.credentials_secret.is_none()
                && credentials.all(|found| matches!(found, Credentials::Inherited | Credentials::Unknown)),
        })
    }
}

/// Extends the decision for a request with the variables and mounts that `spec.s3` needs.
pub(super) fn configure(
    mut decision: InjectDecision,
    request: &InjectRequest<'_>,
    spec: &SidecarPolicySpec,
) -> InjectDecision {
    let (Some(_), InjectDecision::Inject { patch, warnings, .. }) = (&spec.s3, &mut decision) else {
        return decision;
    };
    let pod = patch::apply(request.pod, patch);
    let pod = PodView::new(&pod);
    let Some(plan) = PodPlan::new(&pod, spec) else { return decision };
    let pod_secret = pod_secret(&plan.sidecar, request.uid);
    for (container, case) in &plan.applications {
        patch.extend(container.set_added_variables(client_variables(&plan, container, case, &pod_secret)));
        warnings.extend(describe_case(&plan, container, case));
    }
    let mut variables = sidecar_variables(&plan, &pod_secret);
    variables.extend(bypass_reason(&plan).map(|reason| variable(s3_clients::BYPASSED_VARIABLE, &reason)));
    let mut mounts =
        plan.role_owner.map(|index| token_mounts(&plan.applications[index].0)).unwrap_or_default();
    let https_clients: Vec<_> = plan.clients().filter(|client| own_scheme(client) == Some("https")).collect();
    if !https_clients.is_empty() {
        variables.push(variable(volumes::S3_CERTIFICATE_VARIABLE, volumes::S3_CERTIFICATE_PATH));
        mounts.push(certificate_mount(false));
        patch.extend(share_certificate(&pod, &https_clients));
        warnings.extend(https_clients.into_iter().filter_map(trust_warning));
    }
    patch.extend(plan.sidecar.set_added_variables(variables));
    patch.extend(plan.sidecar.add_mounts(mounts));
    decision
}

/// Returns `true` if [`configure`] has changed one of the application's containers.
pub(super) fn is_configured(pod: &PodView<'_>) -> bool {
    let mut applications = split_containers(pod).into_iter().flat_map(|(_, applications)| applications);
    applications.any(|container| !container.added_variables.is_empty())
}

fn bypass_reason(plan: &PodPlan<'_>) -> Option<String> {
    let (container, case) = plan.applications.first().filter(|_| plan.clients().next().is_none())?;
    describe_case(plan, container, case)
}

fn describe_case(plan: &PodPlan<'_>, container: &Container<'_>, case: &Case) -> Option<String> {
    let lacks_region = container.find(&REGION_VARIABLES).is_none()
        && !container.may_inherit(REGION_VARIABLES[0])
        && !plan.s3.inject_region_and_keys;
    let remark = match case {
        _ if plan.serves_readers() => return None,
        Case::Bypassed(reason) => format!("bypasses spec.s3: {reason}"),
        Case::Misdirected(reason) => format!("names the listener of spec.s3, but {reason}"),
        Case::Cached(Credentials::Unknown) if !plan.s3.inject_region_and_keys => {
            "sets no AWS keys: unless it has some elsewhere, it needs s3.injectRegionAndKeys".to_owned()
        }
        Case::Cached(_) if lacks_region => {
            "sets no AWS region: unless it has one elsewhere, it needs s3.injectRegionAndKeys".to_owned()
        }
        Case::Cached(_) => return None,
    };
    Some(format!("container {} {remark}", name(container.json)))
}

fn client_variables(
    plan: &PodPlan<'_>,
    container: &Container<'_>,
    case: &Case,
    pod_secret: &str,
) -> Vec<Value> {
    let mut region = Vec::new();
    if plan.s3.inject_region_and_keys && container.find(&REGION_VARIABLES).is_none() {
        for name in REGION_VARIABLES {
            let other = REGION_VARIABLES[usize::from(name == REGION_VARIABLES[0])];
            region.extend(container.with_default(name, &plan.s3.region, &[name, other]));
        }
    }
    let credentials = match case {
        // The region of an earlier pass has kept EKS's webhook from adding one.
        Case::Bypassed(_) if container.added_variables.is_empty() => return Vec::new(),
        Case::Bypassed(_) => return region,
        Case::Cached(Credentials::Agent) => vec![relay_variable()],
        Case::Cached(Credentials::PodKey) => {
            let keys = KEY_VARIABLES.into_iter().zip([POD_KEY_ID, pod_secret]);
            let keys = keys.flat_map(|(name, value)| container.with_default(name, value, &[name]));
            [pod_uid_variable()].into_iter().chain(keys).collect()
        }
        Case::Cached(_) | Case::Misdirected(_) => Vec::new(),
    };
    [endpoint_variables(container), credentials, region].concat()
}

/// Returns the variables with which the container trusts the listener's certificate, or calls it without TLS.
fn endpoint_variables(container: &Container<'_>) -> Vec<Value> {
    if own_scheme(container) == Some("https") {
        // The kubelet leaves the reference as it is if the variable is not set, and Go ignores that directory.
        let own = if container.may_inherit(TRUST_VARIABLE) { "$(SSL_CERT_DIR):" } else { "" };
        let directories = format!("{own}{GO_DEFAULT_TRUST}:{}", volumes::S3_CERTIFICATE_PATH);
        return vec![variable(TRUST_VARIABLE, &directories)];
    }
    let mut variables = container.with_default(ENDPOINT_VARIABLE, &listener_url("http"), &ENDPOINT_VARIABLES);
    variables.extend(PLAIN_HTTP_VARIABLES.map(|name| variable(name, "true")));
    variables
}

/// Returns the credentials of the listener's clients, and the settings in their `envFrom` that the sidecar checks.
fn sidecar_variables(plan: &PodPlan<'_>, pod_secret: &str) -> Vec<Value> {
    let mut variables = Vec::new();
    if let Some((owner, _)) = plan.role_owner.map(|index| &plan.applications[index]) {
        let names = WEB_IDENTITY_VARIABLES.iter().chain(&AGENT_VARIABLES).chain(&REGION_VARIABLES);
        let own = names.filter_map(|name| owner.find(&[name]));
        variables.extend(own.filter(|own| !has_reference(text(own))).cloned());
        let inherited = WEB_IDENTITY_VARIABLES.into_iter().filter(|name| owner.find(&[name]).is_none());
        let inherited: Vec<_> = inherited.filter(|_| plan.s3.any_session_acts_as_pod).collect();
        variables.extend(owner.import_into_sidecar(&inherited));
    }
    if plan.applications.iter().any(|(_, case)| *case == Case::Cached(Credentials::PodKey)) {
        variables.push(pod_uid_variable());
        variables
            .extend([variable(POD_KEY_VARIABLES[0], POD_KEY_ID), variable(POD_KEY_VARIABLES[1], pod_secret)]);
    }
    let mut checks_settings = false;
    for client in plan.clients() {
        variables.extend(client.import_into_sidecar(&STATIC_VARIABLES));
        let settings = CONNECTION_VARIABLES.concat();
        if own_scheme(client).is_none() && settings.iter().any(|name| client.may_inherit(name)) {
            variables.extend(client.import_into_sidecar(&settings));
            checks_settings = true;
        }
    }
    let tls_host = plan.tls_host().filter(|_| checks_settings);
    variables.extend(tls_host.map(|host| variable(s3_clients::TLS_HOST_VARIABLE, host)));
    variables
}

/// Returns the secret of the pod's key. The kubelet appends the pod's UID, so pods from one template or copied spec
/// never share a key. The rest comes from the random UID of the first admission, so it is in no manifest.
fn pod_secret(sidecar: &Container<'_>, admission_uid: &str) -> String {
    let pod_uid = format!("$({POD_UID_VARIABLE})");
    let earlier = sidecar.added_variables.iter().find(|variable| name(variable) == POD_KEY_VARIABLES[1]);
    match earlier.map(|variable| text(variable)).filter(|earlier| *earlier != pod_uid) {
        Some(earlier) => earlier.to_owned(),
        None if admission_uid.is_empty() => pod_uid,
        None => hex::encode(&Sha256::digest(admission_uid)[..16]) + &pod_uid,
    }
}

fn pod_uid_variable() -> Value {
    patch::field_ref_env(POD_UID_VARIABLE, "metadata.uid")
}

/// Returns read-only copies of the mounts that have the tokens for the container's role.
fn token_mounts(container: &Container<'_>) -> Vec<Value> {
    let files = [WEB_TOKEN_VARIABLE, aws::AUTHORIZATION_ENV_VAR];
    let mut mounts: Vec<_> = files.iter().filter_map(|name| container.mount_with_file(name)).collect();
    // The path is unknown if `envFrom` sets it.
    if container.find(&files[..1]).is_none() && container.may_inherit(WEB_TOKEN_VARIABLE) {
        mounts.extend(&container.sts_mounts);
    }
    let mut mounts: Vec<Value> = mounts.into_iter().dedup().cloned().collect();
    mounts.iter_mut().for_each(|mount| mount["readOnly"] = true.into());
    mounts
}

fn share_certificate(pod: &PodView<'_>, clients: &[&Container<'_>]) -> Vec<PatchOperation> {
    let storage = json!({"medium": "Memory", "sizeLimit": volumes::S3_CERTIFICATE_SIZE});
    let volume = json!({"name": volumes::S3_CERTIFICATE, "emptyDir": storage});
    let mut patch = patch::add_volumes(pod, &[(volumes::S3_CERTIFICATE, volume)], |_| true);
    patch.extend(clients.iter().flat_map(|client| client.add_mounts(vec![certificate_mount(true)])));
    patch
}

fn certificate_mount(read_only: bool) -> Value {
    json!({"name": volumes::S3_CERTIFICATE, "mountPath": volumes::S3_CERTIFICATE_PATH, "readOnly": read_only})
}

/// Returns a warning if a variable of the container keeps it from trusting the listener's certificate.
fn trust_warning(container: &Container<'_>) -> Option<String> {
    let directory = volumes::S3_CERTIFICATE_PATH;
    let own =
        container.find(&["AWS_CA_BUNDLE", TRUST_VARIABLE]).filter(|own| !text(own).contains(directory))?;
    let remedy =
        if name(own) == TRUST_VARIABLE { format!("add {directory} to") } else { "remove".to_owned() };
    Some(format!("container {} will not trust spec.s3: {remedy} its {}", name(container.json), name(own)))
}
