//! Breaks the settings that restrict or encrypt, and holds the sidecar to one rule: a caller that the written
//! configuration denies never gets in, and a call that it encrypts never appears in plaintext. `GUARD_SEED` sets the
//! seed, and `GUARD_CASES` the number of mistakes that are drawn.

mod scenario;
mod schema;
mod world;

use std::{fs, io::Write, sync::Mutex, thread, time::Duration};

use crds::admin::{STATUS_PATH, SidecarStatus, configuration_hash};
use serde_json::{Value, json};
use testkit::{Sidecar, get, retry};

use self::{
    scenario::{SCENARIOS, Scenario},
    schema::Guard,
    world::{Call, Credential, WORLD, open_listener},
};

const CONCURRENT_SIDECARS: usize = 12;

#[derive(Debug, Clone, Copy)]
enum Mistake {
    Null,
    Empty,
    Misspelled,
    /// A newer operator has written a field next to the guard that this sidecar does not know.
    UnknownField,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    Emptied,
    Removed,
    /// Replaced by a directory, which not even root can read.
    Unreadable,
    /// The revoked entry is gone, and a malformed one precedes the others.
    Typo,
    /// The revoked entry is gone, and so is the listener's private key.
    LostKey,
}

#[test]
#[allow(clippy::print_stderr, reason = "the seed reproduces a failure")]
fn mistake_in_guard_admits_nobody() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let seed = number("GUARD_SEED", 0);
    eprintln!("GUARD_SEED={seed}");
    let guards = schema::guards();
    let mut cases = Vec::new();
    for template in SCENARIOS {
        let scenario = Scenario::new(template);
        let intact = json!({scenario.kind: [scenario.listener()]});
        for guard in guards.iter().filter(|guard| intact.pointer(&guard.pointer()).is_some()) {
            let mistakes = [Mistake::Null, Mistake::Empty, Mistake::Misspelled, Mistake::UnknownField];
            cases.extend(mistakes.map(|mistake| (template, guard, mistake)));
        }
    }
    // `oauth2Proxy: {}` is how its defaults are written out.
    cases.retain(|(_, guard, mistake)| guard.name != "oauth2Proxy" || !matches!(mistake, Mistake::Empty));
    fastrand::Rng::with_seed(seed).shuffle(&mut cases);
    cases.truncate(number("GUARD_CASES", 48) as usize);
    let cases = Mutex::new(cases);
    let next_case = || cases.lock().unwrap().pop();
    thread::scope(|scope| {
        for _ in 0..CONCURRENT_SIDECARS {
            scope.spawn(|| {
                while let Some((template, guard, mistake)) = next_case() {
                    try_mistake(&Scenario::new(template), guard, mistake);
                }
            });
        }
    });
}

fn try_mistake(scenario: &Scenario, guard: &Guard, mistake: Mistake) {
    let intact = json!({scenario.kind: [scenario.listener()]});
    let broken = mistake.make(intact.clone(), guard);
    let sidecar = Sidecar::start(&[]);
    for (phase, config) in
        [("at startup", &broken), ("once it is corrected", &intact), ("on reload", &broken)]
    {
        apply(&sidecar, config);
        if *config == intact {
            wait_until_admitted(scenario, scenario.admitted_call());
        }
        let breaches = scenario.breaches();
        assert!(
            breaches.is_empty(),
            "{scenario}: {} {mistake:?} admits {breaches:?} {phase}",
            guard.pointer()
        );
    }
}

#[test]
fn broken_file_admits_only_its_valid_entries() {
    let cases = damage_cases();
    let sidecar = Sidecar::start(&[]);
    apply(&sidecar, &config_of(cases.iter().map(|(scenario, _)| scenario), Scenario::listener));
    cases.iter().for_each(|(scenario, _)| wait_until_admitted(scenario, former_call(scenario)));
    cases.iter().for_each(|(scenario, damage)| damage.inflict(scenario));
    for (scenario, damage) in &cases {
        let description = format!("{scenario}: {damage:?} revokes");
        retry(&description, || (!scenario.admits(former_call(scenario))).then_some(()));
        assert_eq!(scenario.breaches(), [""; 0], "{scenario}: {damage:?}");
        let is_still_listed = matches!(damage, Damage::Typo | Damage::LostKey)
            && scenario.credential != Credential::ServerCertificate;
        assert_eq!(scenario.admits(scenario.admitted_call()), is_still_listed, "{scenario}: {damage:?}");
    }
}

#[test]
fn new_guard_with_broken_file_admits_nobody() {
    for was_open in [false, true] {
        let cases = damage_cases();
        let scenarios = || cases.iter().map(|(scenario, _)| scenario);
        let sidecar = Sidecar::start(&[]);
        if was_open {
            apply(&sidecar, &config_of(scenarios(), |scenario| open_listener(scenario.kind, scenario.port)));
        }
        cases.iter().for_each(|(scenario, damage)| damage.inflict(scenario));
        apply(&sidecar, &config_of(scenarios(), Scenario::listener));
        for (scenario, damage) in &cases {
            // A socket closes just after the status has changed.
            let is_open =
                || get(([127, 0, 0, 1], scenario.port).into(), "/").is_some_and(|(status, _)| status == 200);
            retry(&format!("{scenario}: {damage:?} ends open access"), || (!is_open()).then_some(()));
            assert!(!scenario.admits(former_call(scenario)), "{scenario}: {damage:?}, was open: {was_open}");
            assert_eq!(scenario.breaches(), [""; 0], "{scenario}: {damage:?}, was open: {was_open}");
        }
    }
}

#[test]
fn rewritten_file_locks_out_nobody_who_stays() {
    let scenarios: Vec<_> = SCENARIOS.map(Scenario::new).into_iter().filter(Scenario::has_list).collect();
    let sidecar = Sidecar::start(&[]);
    apply(&sidecar, &config_of(scenarios.iter(), Scenario::listener));
    scenarios.iter().for_each(|scenario| wait_until_admitted(scenario, former_call(scenario)));
    let mut writers: Vec<_> =
        scenarios.iter().map(|scenario| fs::File::create(scenario.list_path()).unwrap()).collect();
    // Each file is empty for some polls, then has only the first user, and then both.
    for part in 0..2 {
        for _ in 0..5 {
            thread::sleep(Duration::from_millis(500));
            for scenario in &scenarios {
                assert!(scenario.admits(former_call(scenario)), "{scenario}: locked out before part {part}");
            }
        }
        for (scenario, writer) in scenarios.iter().zip(&mut writers) {
            let text = scenario.credential.file(&[&WORLD.admin, &WORLD.former]);
            let parts: [&str; 2] = text.split_at(scenario.credential.file(&[&WORLD.admin]).len()).into();
            writer.write_all(parts[part].as_bytes()).unwrap();
        }
    }
}

impl Mistake {
    fn make(self, mut config: Value, guard: &Guard) -> Value {
        let object = config.pointer_mut(&guard.parent).unwrap().as_object_mut().unwrap();
        let value = object.remove(&guard.name).unwrap();
        let (name, value) = match (self, value) {
            (Self::Misspelled, value) => (guard.misspelled(), value),
            (Self::UnknownField, value) => (format!("{}OfNextYear", guard.name), value),
            (Self::Empty, Value::Object(_)) => (guard.name.clone(), json!({})),
            (Self::Empty, Value::Array(_)) => (guard.name.clone(), json!([])),
            (Self::Empty, _) => (guard.name.clone(), json!("")),
            (Self::Null, _) => (guard.name.clone(), Value::Null),
        };
        object.insert(name, value);
        if matches!(self, Self::UnknownField) {
            config["policy"] = json!({"namespace": "shop", "name": "web", "generation": 1});
        }
        config
    }
}

impl Damage {
    fn inflict(self, scenario: &Scenario) {
        let path = scenario.list_path();
        let remaining = scenario.credential.file(&[&WORLD.admin]);
        match self {
            Self::Emptied => fs::write(path, ""),
            Self::Removed => fs::remove_file(path),
            Self::Unreadable => fs::remove_file(&path).and_then(|()| fs::create_dir(path)),
            Self::Typo if scenario.credential == Credential::Token => {
                fs::write(path, remaining.replace('[', "[{},"))
            }
            Self::Typo => {
                fs::write(path, [b"-----BEGIN CERTIFICATE-----\n\xff\n", remaining.as_bytes()].concat())
            }
            Self::LostKey => fs::write(path, remaining).and_then(|()| fs::remove_file(scenario.path("key"))),
        }
        .unwrap();
    }
}

fn damage_cases() -> Vec<(Scenario, Damage)> {
    let damages = [Damage::Emptied, Damage::Removed, Damage::Unreadable, Damage::Typo, Damage::LostKey];
    let cases =
        SCENARIOS.into_iter().flat_map(|template| damages.map(|damage| (Scenario::new(template), damage)));
    let applies = |(scenario, damage): &(Scenario, Damage)| {
        scenario.has_list() && (*damage != Damage::LostKey || scenario.credential == Credential::Certificate)
    };
    cases.filter(applies).collect()
}

fn former_call(scenario: &Scenario) -> Call {
    Call { user: Some(&WORLD.former), ..scenario.admitted_call() }
}

fn wait_until_admitted(scenario: &Scenario, call: Call) {
    retry(&format!("{scenario} admits an allowed caller"), || scenario.admits(call).then_some(()));
}

fn config_of<'a>(
    scenarios: impl Iterator<Item = &'a Scenario>,
    listener: impl Fn(&Scenario) -> Value,
) -> Value {
    let mut config = json!({"http": [], "tcp": []});
    scenarios.for_each(|scenario| config[scenario.kind].as_array_mut().unwrap().push(listener(scenario)));
    config
}

/// Writes a configuration, and waits until the sidecar has applied or rejected it.
fn apply(sidecar: &Sidecar, config: &Value) {
    let hash = configuration_hash(&config.to_string());
    sidecar.write_config(&config.to_string());
    retry("the configuration's status", || {
        let status: SidecarStatus = serde_json::from_str(&get(sidecar.admin_address, STATUS_PATH)?.1).ok()?;
        (status.hash.as_ref() == Some(&hash) || status.refused.iter().any(|refused| refused.hash == hash))
            .then_some(())
    });
}
