//! The post-quantum key exchange X25519MLKEM768, which ring lacks. It joins ML-KEM from libcrux with X25519 from
//! ring, as draft-ietf-tls-ecdhe-mlkem specifies: in each key share and in the secret, ML-KEM's part comes first.

use libcrux_ml_kem::mlkem768::{self, MlKem768Ciphertext, MlKem768PrivateKey, MlKem768PublicKey};
use rustls::{
    Error, NamedGroup, PeerMisbehaved, ProtocolVersion,
    crypto::{
        ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup, ring::kx_group::X25519,
    },
};

use super::PROVIDER;

const X25519_SHARE_LEN: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
pub(super) struct X25519MlKem768;

/// The client's state until the server answers.
struct PendingExchange {
    decapsulation_key: MlKem768PrivateKey,
    x25519: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let (decapsulation_key, encapsulation_key) = mlkem768::generate_key_pair(random()?).into_parts();
        let x25519 = X25519.start()?;
        let share = [encapsulation_key.as_ref(), x25519.pub_key()].concat();
        Ok(Box::new(PendingExchange { decapsulation_key, x25519, share }))
    }

    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, x25519_share) = client_share.split_last_chunk::<X25519_SHARE_LEN>().ok_or(INVALID_SHARE)?;
        let key = MlKem768PublicKey::try_from(key).ok().filter(mlkem768::validate_public_key);
        let (ciphertext, secret) = mlkem768::encapsulate(&key.ok_or(INVALID_SHARE)?, random()?);
        let x25519 = X25519.start_and_complete(x25519_share)?;
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [ciphertext.as_ref(), &x25519.pub_key].concat(),
            secret: [&secret, x25519.secret.secret_bytes()].concat().into(),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

impl ActiveKeyExchange for PendingExchange {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, x25519_share) =
            server_share.split_last_chunk::<X25519_SHARE_LEN>().ok_or(INVALID_SHARE)?;
        let ciphertext = MlKem768Ciphertext::try_from(ciphertext).map_err(|_| INVALID_SHARE)?;
        let secret = mlkem768::decapsulate(&self.decapsulation_key, &ciphertext);
        Ok([&secret, self.x25519.complete(x25519_share)?.secret_bytes()].concat().into())
    }

    /// Also offers X25519 alone, so that an older server needs no extra round trip.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((NamedGroup::X25519, self.x25519.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        self.x25519.complete(server_share)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

fn random<const LEN: usize>() -> Result<[u8; LEN], Error> {
    let mut bytes = [0; LEN];
    PROVIDER.secure_random.fill(&mut bytes)?;
    Ok(bytes)
}
