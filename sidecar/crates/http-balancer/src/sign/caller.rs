//! Decides whose request a site with `asPod` has received.
//!
//! The sidecar signs a request only if the caller has proved that it holds credentials which the sidecar holds too,
//! and it then signs with those very credentials. The origin therefore decides as it would without the sidecar. The
//! random keys of the pod and of commands, and `anySessionActsAsPod`, are the exceptions, which act as the pod's identity.

use std::{env, sync::Arc};

use aws_credential_types::Credentials;
use crds::s3_clients::POD_KEY_VARIABLES;
use sidecar_http_types::{message::RequestHead, reply::S3Refusal};
use sidecar_s3_cache::credentials::{CredentialsEndpoint, EnvFrom, Keyring, Principal, has_expired};

use super::{
    Sigv4Signer, SiteSigners,
    claim::{Claim, SignatureDetails, query_parameter},
    sigv2,
    sigv4::TOKEN_HEADER,
};

type Result<T, E = S3Refusal> = std::result::Result<T, E>;

/// The query parameters of signature versions 4 and 2.
const SIGNATURE_PARAMETERS: [&str; 11] = [
    "X-Amz-Algorithm",
    "X-Amz-Content-Sha256",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
    "AWSAccessKeyId",
    "Expires",
    "Signature",
];
/// The start of AWS's long-term access keys, which have no sessions.
const LONG_TERM_KEY_PREFIX: &str = "AKIA";

/// The sender of a request. Only sites with `asPod` distinguish callers.
#[derive(Debug, Clone)]
pub(crate) enum Caller {
    /// The request goes on without a signature.
    Anonymous,
    /// The request keeps its own signature, which the sidecar cannot verify.
    Foreign,
    Verified(Box<Proof>),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Proof {
    /// `None` if the caller acts as the pod's identity.
    credentials: Option<Arc<Credentials>>,
    /// Set if the credentials are those of one site. Other sites then sign with their own.
    site: Option<Arc<Sigv4Signer>>,
    pub(super) details: SignatureDetails,
}

/// The keys of callers that belong to no site.
#[derive(Debug, Default)]
pub(super) struct ClientKeys {
    /// These mean nothing to the origin, and act as the pod's identity.
    random: Keyring,
    /// The injector has copied these from the containers.
    own: Keyring,
}

impl ClientKeys {
    pub(super) fn load(endpoint: &CredentialsEndpoint) -> Self {
        let [key, secret] =
            POD_KEY_VARIABLES.map(|name| env::var(name).ok().filter(|value| !value.is_empty()));
        let pod_key =
            key.zip(secret).map(|(key, secret)| Credentials::new(key, secret, None, None, "sidecar"));
        let keys = Self::default();
        pod_key.into_iter().chain(endpoint.command_key()).for_each(|key| keys.random.add(&Arc::new(key)));
        EnvFrom::from_process().keys().for_each(|key| keys.own.add(&Arc::new(key)));
        keys
    }
}

impl Caller {
    pub(super) fn proof(&self) -> Option<&Proof> {
        if let Self::Verified(proof) = self { Some(proof) } else { None }
    }
}

impl Proof {
    /// Returns the caller's own credentials, if `signer` must sign with them.
    pub(super) fn credentials_for(&self, signer: &Sigv4Signer) -> Option<Arc<Credentials>> {
        let is_for_site = self.site.as_deref().is_none_or(|site| std::ptr::eq(site, signer));
        let proven = self.credentials.as_ref().filter(|_| is_for_site)?;
        // A read outlasts its session directly, but here it may need further requests.
        let renewed = has_expired(proven).then(|| signer.credentials.current()).flatten();
        let is_same_role =
            |renewed: &Arc<_>| Principal::for_credentials(renewed) == Principal::for_credentials(proven);
        Some(renewed.filter(is_same_role).unwrap_or_else(|| Arc::clone(proven)))
    }
}

impl SiteSigners {
    /// Identifies the caller. A presigned URL that verifies loses its signature, which is valid only for the
    /// listener's address, and becomes an ordinary request.
    pub(crate) async fn identify(&self, request: &mut RequestHead) -> Result<Caller> {
        let Some(signer) = self.pod_signers().next() else { return Ok(Caller::Anonymous) };
        let is_presigned = request.is_presigned_url();
        let proof = match (request.fields.get_all("authorization").count(), is_presigned) {
            (0, false) => return Ok(Caller::Anonymous),
            (1, false) => self.verify(Claim::from_header(request), signer).await,
            // Another site would get the URL without any signature.
            (0, true) if self.is_pod_endpoint => match Claim::from_query(request) {
                None => self.verify_v2(request, signer).await,
                claim => self.verify(claim, signer).await,
            },
            _ => Ok(None),
        };
        let Some(proof) = proof.inspect_err(|refusal| signer.report_refusal(*refusal))? else {
            return Ok(Caller::Foreign);
        };
        if is_presigned {
            request.remove_query_parameters(&SIGNATURE_PARAMETERS);
        }
        Ok(Caller::Verified(Box::new(proof)))
    }

    /// Returns `None` if only the origin can judge the signature.
    async fn verify(&self, claim: Option<Claim<'_>>, signer: &Sigv4Signer) -> Result<Option<Proof>> {
        let claim = claim.filter(|claim| !claim.names_other_service(&signer.settings.service));
        let Some(claim) = claim else { return Ok(None) };
        let candidates = self.find_held(claim.access_key(), claim.token.as_deref()).await;
        let acts_as_pod = claim.token.is_some()
            && !claim.access_key().starts_with(LONG_TERM_KEY_PREFIX)
            && self.pod_signers().all(|signer| signer.settings.any_session_acts_as_pod);
        if candidates.is_empty() && !acts_as_pod {
            return Ok(None);
        }
        claim.check(&signer.settings.service, signer.clocks())?;
        if candidates.is_empty() {
            return Ok(Some(Proof::default()));
        }
        let verified = candidates.into_iter().find_map(|(held, proof)| {
            Some((Proof { details: claim.verify(&held, &signer.keys)?, ..proof }, held))
        });
        let (proof, held) = verified.ok_or(S3Refusal::WrongSignature)?;
        if has_expired(&held) { Err(S3Refusal::ExpiredSession) } else { Ok(Some(proof)) }
    }

    /// A URL that does not verify keeps its signature, which is valid for any host.
    async fn verify_v2(&self, request: &RequestHead, signer: &Sigv4Signer) -> Result<Option<Proof>> {
        let parameter = |name| query_parameter(request, name);
        let Some(access_key) = parameter("AWSAccessKeyId") else { return Ok(None) };
        let mut candidates =
            self.find_held(&access_key, parameter(TOKEN_HEADER).as_deref()).await.into_iter();
        let Some((held, proof)) = candidates.find(|(held, _)| sigv2::verify(request, held)) else {
            return Ok(None);
        };
        let expiry = parameter("Expires").and_then(|expiry| expiry.parse().ok());
        signer.clocks().into_iter().any(|now| Some(now) <= expiry).ok_or(S3Refusal::ExpiredUrl)?;
        if has_expired(&held) { Err(S3Refusal::ExpiredSession) } else { Ok(Some(proof)) }
    }

    /// Returns the credentials that the sidecar holds for an access key, each with what it would prove.
    async fn find_held(&self, access_key: &str, token: Option<&str>) -> Vec<(Arc<Credentials>, Proof)> {
        let find = || {
            let own = |site: Option<&Arc<Sigv4Signer>>, held: Arc<Credentials>| {
                (
                    Arc::clone(&held),
                    Proof { credentials: Some(held), site: site.cloned(), ..Proof::default() },
                )
            };
            let mut found = Vec::new();
            for signer in self.pod_signers() {
                found.extend(
                    signer
                        .credentials
                        .find(access_key, token)
                        .into_iter()
                        .map(|held| own(Some(signer), held)),
                );
            }
            let issued = self.pod_signers().next().map(|signer| &signer.services.credentials.issued);
            for keyring in issued.into_iter().chain([&self.client_keys.own]) {
                found.extend(keyring.find(access_key, token).into_iter().map(|held| own(None, held)));
            }
            let random = self.client_keys.random.find(access_key, token);
            found.extend(random.into_iter().map(|held| (held, Proof::default())));
            found
        };
        let found = find();
        if !found.is_empty() {
            return found;
        }
        // The sidecar may not have loaded its own credentials yet.
        for signer in self.pod_signers() {
            let _ = Box::pin(signer.credentials(&Caller::Anonymous)).await;
        }
        find()
    }
}
