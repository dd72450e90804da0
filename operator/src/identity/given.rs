//! A CA of the user's own, which signs in place of one that the operator makes: files -> the next step for the CAs.
//!
//! It is rotated as ours is: where the files have another one, that is trusted first, signs later, and the one before stays trusted until
//! what it signed has expired. Nothing here makes a CA, however late the user is with the next.

use std::path::{Path, PathBuf};

use super::plan::{Lifetimes, Step, plan};
use crate::certificates::{Authorities, GivenError, Pair};

/// The names that cert-manager and `kubectl create secret tls` give them.
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";

/// Why the files have no CA. The one before stays.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("{} cannot be read", path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Given(#[from] GivenError),
}

/// The two files are replaced together, but may be read in between: then the key does not fit, and the next time does.
pub(super) async fn read(directory: &Path, now: i64) -> Result<Pair, ReadError> {
    let read = async |name: &str| {
        let path = directory.join(name);
        tokio::fs::read_to_string(&path).await.map_err(|source| ReadError::File { path, source })
    };
    Ok(Pair::given(&read(CERTIFICATE).await?, &read(KEY).await?, now)?)
}

/// What is to become of the CAs now; nothing where they stay. `settled` as for [`plan`].
pub(super) fn advance(
    authorities: Option<&Authorities>,
    given: &Pair,
    settled: Option<i64>,
    lifetimes: Lifetimes,
    now: i64,
) -> Option<Authorities> {
    let Some(authorities) = authorities else {
        return Some(Authorities { current: given.clone(), next: None, old: None });
    };
    let is_given = |pair: &Pair| pair.certificate == given.certificate;
    if is_given(&authorities.current) && authorities.next.is_some() {
        // It has signed nothing, and is not wanted any more.
        return Some(Authorities { next: None, ..authorities.clone() });
    }
    let follows = is_given(&authorities.current) || authorities.next.as_ref().is_some_and(is_given);
    match plan(Some(authorities), settled, lifetimes, now) {
        Step::DropOld => Some(authorities.without_old()),
        Step::Promote if follows && may_sign(authorities, settled, lifetimes, now) => {
            Some(authorities.promoted(now))
        }
        // What an earlier CA signed may still be in use, and only one such is kept.
        _ if !follows && (authorities.old.is_none() || !authorities.current.window.contains(now)) => {
            Some(Authorities { next: Some(given.clone()), ..authorities.clone() })
        }
        _ => None,
    }
}

/// Whether all sidecars trust the next CA, or the one before ends. How old it is says nothing: the user may have made it long ago.
fn may_sign(authorities: &Authorities, settled: Option<i64>, lifetimes: Lifetimes, now: i64) -> bool {
    settled.is_some_and(|settled| settled >= lifetimes.settle())
        || now >= authorities.current.window.not_after - lifetimes.certificate
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_790_000_000;
    const HOUR: i64 = 3600;
    const DAY: i64 = 24 * HOUR;

    fn ca() -> Pair {
        Authorities::create("corporate", 365 * DAY, NOW).unwrap().current
    }

    fn next(authorities: &Authorities, given: &Pair, settled: i64, now: i64) -> Option<Authorities> {
        let lifetimes = Lifetimes { authority: 365 * DAY, certificate: DAY };
        advance(Some(authorities), given, Some(settled), lifetimes, now)
    }

    #[test]
    fn a_given_ca_takes_over_as_ours_does_and_no_other_is_ever_made() {
        let own = Authorities::create("CA", 365 * DAY, NOW).unwrap();
        let (first, second) = (ca(), ca());
        let trusted = next(&own, &first, DAY, NOW).unwrap();
        assert!(trusted.current == own.current && trusted.next.as_ref() == Some(&first));
        assert!(next(&trusted, &first, HOUR - 1, NOW + HOUR).is_none(), "not all sidecars trust it yet");
        let signs = next(&trusted, &first, HOUR, NOW + HOUR).unwrap();
        assert!(signs.current == first && signs.old.is_some());
        assert!(next(&signs, &second, HOUR, NOW + DAY).is_none(), "what the one before signed is in use");
        let alone = next(&signs, &first, HOUR, NOW + 3 * DAY).unwrap();
        assert!(alone.old.is_none());
        let due = NOW + 300 * DAY;
        assert!(next(&alone, &first, DAY, due).is_none(), "it is for the user to renew it");
        assert!(next(&alone, &second, DAY, due).unwrap().next == Some(second.clone()));
        let undone = Authorities { next: Some(second), ..alone.clone() };
        assert!(next(&undone, &first, DAY, due) == Some(alone));
    }

    #[test]
    fn a_ca_that_was_made_long_ago_waits_until_it_is_trusted_too() {
        let own = Authorities::create("CA", 365 * DAY, NOW).unwrap();
        let old = Authorities::create("corporate", 3650 * DAY, NOW - 300 * DAY).unwrap().current;
        let trusted = next(&own, &old, DAY, NOW).unwrap();
        assert!(next(&trusted, &old, 0, NOW + 10).is_none());
        assert!(next(&trusted, &old, HOUR, NOW + HOUR).unwrap().current == old);
    }

    #[test]
    fn a_given_ca_signs_before_the_one_before_it_ends_even_if_some_do_not_trust_it_yet() {
        let own = Authorities::create("CA", 365 * DAY, NOW).unwrap();
        let given = Authorities::create("corporate", 3650 * DAY, NOW).unwrap().current;
        let trusted = next(&own, &given, DAY, NOW).unwrap();
        assert!(next(&trusted, &given, 0, NOW + 364 * DAY - 1).is_none());
        assert!(next(&trusted, &given, 0, NOW + 364 * DAY).unwrap().current == given);
    }

    #[test]
    fn the_first_ca_is_the_given_one() {
        let given = ca();
        let lifetimes = Lifetimes { authority: 365 * DAY, certificate: DAY };
        let first = advance(None, &given, None, lifetimes, NOW).unwrap();
        assert!(first.current == given && first.next.is_none() && first.old.is_none());
    }

    #[tokio::test]
    async fn files_are_read_as_secrets_have_them() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        assert!(matches!(read(directory.path(), NOW).await, Err(ReadError::File { .. })));
        let (given, other) = (ca(), ca());
        write("tls.crt", &format!("{}{}", given.certificate, other.certificate));
        write("tls.key", &given.key);
        assert!(read(directory.path(), NOW).await.unwrap() == given, "the others of the chain are above it");
        write("tls.key", &other.key);
        assert!(read(directory.path(), NOW).await.is_err());
    }
}
