//! The client for one ACME certificate authority (CA): its directory, the sidecar's account and renewal
//! information.

use std::time::Duration;

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use crds::{
    config::{Acme, AcmeChallenge, ExternalAccount},
    units::HttpUrl,
};
use instant_acme::{
    Account, AccountCredentials, CertificateIdentifier, Error, ExternalAccountKey, NewAccount,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sidecar_base::{problem::Problem, watched_file};
use sidecar_net::tls::IssuedCertificate;

use super::{
    account_key::AccountKey,
    error::{AcmeError, Result},
    storage::AcmeStorage,
    transport::AcmeTransport,
};

/// Maximum difference between the local clock and the CA's, in seconds. With a larger skew, every new
/// certificate could appear expired, and the sidecar would keep ordering new ones.
const MAX_CLOCK_SKEW_SECS: i64 = 12 * 3600;

const MAX_HMAC_KEY_FILE_BYTES: u64 = 4096;

/// Accepts base64 with or without padding, because CAs issue HMAC keys in both forms.
const BASE64_OPTIONAL_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const HMAC_KEY_DECODER: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, BASE64_OPTIONAL_PADDING);

pub(super) struct AcmeClient<'a> {
    pub(super) url: HttpUrl,
    transport: AcmeTransport,
    directory: AcmeDirectory,
    settings: &'a Acme,
}

/// The fields of the ACME directory that `instant_acme` does not expose.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AcmeDirectory {
    renewal_info: Option<String>,
    #[serde(default)]
    meta: DirectoryMeta,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DirectoryMeta {
    external_account_required: bool,
}

/// The CA's suggestion for when to renew a certificate (RFC 9773).
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenewalInfo {
    suggested_window: RenewalWindow,
}

#[derive(Debug, Deserialize)]
struct RenewalWindow {
    start: String,
    end: String,
}

/// The on-disk form of an ACME account.
#[derive(Serialize, Deserialize)]
struct StoredAccount {
    email: Option<String>,
    credentials: Value,
}

impl StoredAccount {
    fn credentials(&self) -> serde_json::Result<AccountCredentials> {
        AccountCredentials::deserialize(&self.credentials)
    }

    /// Returns `true` if the stored credentials can be parsed. If `key` is provided, they must also contain
    /// that key.
    fn has_valid_credentials_for(&self, key: Option<&AccountKey>) -> bool {
        self.credentials().is_ok_and(|stored| key.is_none_or(|key| key.der() == *stored.private_key()))
    }
}

impl<'a> AcmeClient<'a> {
    /// Fetches the CA's directory and checks the local clock against the `Date` of the response.
    pub(super) async fn connect(url: HttpUrl, transport: AcmeTransport, settings: &'a Acme) -> Result<Self> {
        let directory = transport.fetch_json(&url).await;
        let directory = directory.map_err(|error| {
            AcmeError::from_request_error(&url, error, transport.last_response_metadata().retry_after)
        })?;
        let clock_skew = transport.last_response_metadata().clock_skew_secs;
        if clock_skew.abs() > MAX_CLOCK_SKEW_SECS {
            return Err(AcmeError::ClockSkew { url, ahead: clock_skew });
        }
        Ok(Self { url, transport, directory, settings })
    }

    pub(super) fn to_acme_error(&self, error: Error) -> AcmeError {
        AcmeError::from_request_error(&self.url, error, self.retry_after())
    }

    /// Returns the `Retry-After` value of the CA's last response.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        self.transport.last_response_metadata().retry_after
    }

    /// Returns the sidecar's account, registering it on the first order. The stored account is replaced if its
    /// ID is `unknown_id`, which the CA has rejected.
    pub(super) async fn load_or_create_account(
        &self,
        storage: &AcmeStorage,
        unknown_id: Option<&str>,
    ) -> Result<Account> {
        let key = self.settings.account_key_file.as_deref().map(AccountKey::read).transpose()?;
        let load = || {
            storage.load_account::<StoredAccount>(&self.url).filter(|stored| {
                stored.has_valid_credentials_for(key.as_ref())
                    && unknown_id.is_none_or(|id| stored.credentials["id"] != id)
            })
        };
        // Concurrent orders must not each register an account.
        let lock = storage.lock_account(&self.url).await?;
        let stored = match load() {
            Some(stored) => stored,
            None => {
                let created = self.create_account(key.as_ref()).await?;
                storage.save_account(&self.url, &created).await?;
                tracing::info!(authority = self.url.without_query(), "created a new ACME account");
                created
            }
        };
        drop(lock);
        let wrap_error = |error| self.to_acme_error(error);
        let credentials = stored.credentials().map_err(|error| wrap_error(error.into()))?;
        self.account_builder().from_credentials(credentials).await.map_err(wrap_error)
    }

    /// Sends the configured email address to the CA, if the stored account has another.
    pub(super) async fn update_contact(&self, account: &Account, storage: &AcmeStorage) -> Result<()> {
        let _lock = storage.lock_account(&self.url).await?;
        let is_outdated = |stored: &StoredAccount| {
            stored.email != self.settings.email && stored.credentials["id"] == account.id()
        };
        if let Some(mut stored) = storage.load_account(&self.url).filter(is_outdated) {
            let contacts = self.contact_urls();
            account.update_contacts(&as_strs(&contacts)).await.map_err(|error| self.to_acme_error(error))?;
            stored.email.clone_from(&self.settings.email);
            storage.save_account(&self.url, &stored).await?;
        }
        Ok(())
    }

    /// Registers an account. If another sidecar has already registered `key`, the CA returns the existing
    /// account.
    async fn create_account(&self, key: Option<&AccountKey>) -> Result<StoredAccount> {
        let (url, wrap_error) = (self.url.as_str().to_owned(), |error| self.to_acme_error(error));
        let (created, email) = match key {
            Some(key) => {
                let pair = (key.signer().map_err(wrap_error)?, key.der().into());
                (self.account_builder().create_from_key(pair, url).await, None)
            }
            None => {
                let external = self.external_account()?;
                let contact = self.contact_urls();
                let contact = as_strs(&contact);
                let new_account = NewAccount {
                    contact: &contact,
                    terms_of_service_agreed: true,
                    only_return_existing: false,
                };
                (
                    self.account_builder().create(&new_account, url, external.as_ref()).await,
                    self.settings.email.clone(),
                )
            }
        };
        let (_, credentials) = created.map_err(wrap_error)?;
        let credentials = serde_json::to_value(credentials).map_err(|error| wrap_error(error.into()))?;
        Ok(StoredAccount { email, credentials })
    }

    /// Returns the external account binding key. If a fallback CA is configured, the key is returned only for
    /// a CA that requires it.
    fn external_account(&self) -> Result<Option<ExternalAccountKey>, Problem> {
        let applies =
            self.settings.fallback_directory.is_none() || self.directory.meta.external_account_required;
        self.settings.external_account.as_ref().filter(|_| applies).map(read_external_account_key).transpose()
    }

    pub(super) fn challenge_type(&self) -> AcmeChallenge {
        self.settings.challenge
    }

    fn account_builder(&self) -> instant_acme::AccountBuilder {
        Account::builder_with_http(Box::new(self.transport.clone()))
    }

    fn contact_urls(&self) -> Vec<String> {
        self.settings.email.iter().map(|email| format!("mailto:{email}")).collect()
    }

    /// Fetches the CA's suggested renewal window for a certificate. Returns the window's start and end as
    /// Unix timestamps, and the number of seconds until the next query. Returns `None` if the CA offers no
    /// renewal information.
    pub(super) async fn fetch_renewal_window(
        &self,
        certificate: &IssuedCertificate,
    ) -> Result<Option<((i64, i64), Option<i64>)>> {
        let Some(base) = &self.directory.renewal_info else { return Ok(None) };
        let Ok(id) = CertificateIdentifier::try_from(&certificate.leaf_der) else { return Ok(None) };
        let url = format!("{}/{id}", base.trim_end_matches('/')).parse::<HttpUrl>();
        let url = url.map_err(|error| self.to_acme_error(Error::Other(error.into())))?;
        let info: RenewalInfo =
            self.transport.fetch_json(&url).await.map_err(|error| self.to_acme_error(error))?;
        let seconds = |text: &str| text.parse().map(jiff::Timestamp::as_second);
        let window = seconds(&info.suggested_window.start)
            .and_then(|start| Ok((start, seconds(&info.suggested_window.end)?)))
            .map_err(|error| self.to_acme_error(Error::Other(error.into())))?;
        Ok(Some((window, self.retry_after().and_then(|after| i64::try_from(after.as_secs()).ok()))))
    }
}

fn as_strs(values: &[String]) -> Vec<&str> {
    values.iter().map(String::as_str).collect()
}

/// Reads the HMAC key that the CA issued for external account binding.
pub(super) fn read_external_account_key(account: &ExternalAccount) -> Result<ExternalAccountKey, Problem> {
    let text = watched_file::read(&account.key_file, MAX_HMAC_KEY_FILE_BYTES);
    let text = text.map_err(|problem| problem.with_path_prefix("externalAccount.keyFile"))?;
    let url_safe = text.trim_ascii().iter().map(|byte| match byte {
        b'+' => b'-',
        b'/' => b'_',
        byte => *byte,
    });
    let text: Vec<u8> = url_safe.collect();
    let key = HMAC_KEY_DECODER.decode(text).ok().filter(|key| !key.is_empty()).ok_or_else(|| {
        let message = format!("{} does not contain a base64-encoded key", account.key_file);
        Problem::for_field(
            "externalAccount.keyFile",
            message,
            "put the HMAC key in the file exactly as the CA provides it",
        )
    })?;
    Ok(ExternalAccountKey::new(account.key_id.clone(), &key))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn parses_hmac_key_without_leaking_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let account =
            ExternalAccount { key_id: "a".to_owned(), key_file: file.path().to_str().unwrap().to_owned() };
        for (text, is_valid) in [("-_-_AA", true), ("+/+/AA==\n", true), ("", false), ("no key!", false)] {
            fs::write(file.path(), text).unwrap();
            let result = read_external_account_key(&account);
            assert_eq!(result.is_ok(), is_valid, "{text}");
            if let Err(problem) = result {
                assert!(!problem.to_string().contains("no key!"), "{problem}");
            }
        }
    }
}
