//! Compares the problems that a view shows with a row's diagnosis.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use crds::diagnosis::{Code, Severity};
use serde::Deserialize;
use serde_json::Value;

use super::{
    row::Diagnosis,
    views::{DASHBOARD, Reading},
};

/// A problem as scripts read it.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Problem {
    code: Code,
    severity: Severity,
    namespace: String,
    subject: String,
    caller: Option<String>,
    title: String,
    detail: String,
    fix: String,
    command: Option<String>,
    failed_calls: u64,
    manual: String,
}

/// A diagnosis, and the facts about the running shop that it refers to.
pub(super) struct ExpectedProblem<'a> {
    pub(super) diagnosis: &'a Diagnosis,
    pub(super) namespace: &'a str,
    /// The pods of [`Diagnosis::blames_last_pod_of`], sorted by name.
    pub(super) suspects: Vec<String>,
    pub(super) has_failed_calls: bool,
}

impl ExpectedProblem<'_> {
    /// Checks that a view shows this problem, and no unrelated one.
    pub(super) fn check(&self, reading: &Reading) -> Result<()> {
        let Diagnosis { codes, subjects, related, .. } = self.diagnosis;
        let problems = parse(reading)?;
        for Problem { code, title, namespace, fix, manual, .. } in &problems {
            ensure!(codes.contains(code) || related.contains(code), "{code:?} ({title}) is unrelated");
            ensure!(namespace == self.namespace, "{code:?} is in namespace {namespace:?}");
            ensure!(!title.is_empty() && !fix.is_empty(), "{code:?} lacks a title or a fix");
            ensure!(manual.ends_with(&code.manual_section()), "{code:?} links to {manual:?}");
        }
        // The list is ranked, so this is the one that a user would follow.
        let problem = problems.iter().find(|problem| {
            codes.contains(&problem.code)
                && (subjects.is_empty() || subjects.contains(&problem.subject.as_str()))
        });
        self.check_problem(problem.with_context(|| format!("no problem is {codes:?} of {subjects:?}"))?)?;
        self.check_advice(reading)
    }

    /// Checks that a view's output has no wrong advice.
    pub(super) fn check_advice(&self, reading: &Reading) -> Result<()> {
        let output = normalize(&reading.transcript);
        for word in self.diagnosis.forbidden_words {
            ensure!(!output.contains(word), "the output says {word:?}");
        }
        Ok(())
    }

    fn check_problem(&self, problem: &Problem) -> Result<()> {
        let Problem { code, severity, title, detail, fix, .. } = problem;
        ensure!(*severity == self.diagnosis.severity, "{code:?} has the severity {severity:?}");
        ensure!(!self.has_failed_calls || problem.failed_calls > 0, "{code:?} counts no failed calls");
        let text = normalize(&format!("{title}\n{detail}\n{fix}"));
        for word in self.diagnosis.words {
            ensure!(text.contains(word), "{code:?} does not mention {word:?}");
        }
        for word in self.diagnosis.fix_words {
            ensure!(normalize(fix).contains(word), "the fix of {code:?} does not mention {word:?}");
        }
        if let Some((guilty, innocent)) = self.suspects.split_last() {
            let command = problem.command.as_deref().unwrap_or_default();
            let is_named = |pod: &String| command.contains(pod.as_str());
            ensure!(
                is_named(guilty) && !innocent.iter().any(is_named),
                "{command:?} should name only {guilty}"
            );
        }
        Ok(())
    }
}

pub(super) fn check_no_problems(reading: &Reading) -> Result<()> {
    let titles: Vec<_> = parse(reading)?.into_iter().map(|problem| problem.title).collect();
    ensure!(titles.is_empty(), "there should be no problem, but there are {titles:?}");
    Ok(())
}

/// Checks that two views list the same problems. Their counts may differ, because calls continue.
pub(super) fn check_same_problems(reading: &Reading, other: &Reading) -> Result<()> {
    let own = identify(&parse(reading)?);
    let others = identify(&parse(other).with_context(|| format!("in {}", other.view))?);
    ensure!(own == others, "it lists {own:?}, but {} lists {others:?}", other.view);
    Ok(())
}

/// Returns a view's problems, and checks the rules that hold for every list.
fn parse(reading: &Reading) -> Result<Vec<Problem>> {
    ensure!(reading.json.is_object(), "the output is not a JSON object");
    let listed = reading.json.get("problems");
    if reading.view == DASHBOARD {
        ensure!(listed.is_some(), "`problems` is missing");
    } else {
        ensure!(listed != Some(&Value::Array(Vec::new())), "an empty `problems` should be omitted");
    }
    let problems = listed.map(Vec::<Problem>::deserialize).transpose()?.unwrap_or_default();
    ensure!(
        problems.is_sorted_by(|left, right| left.failed_calls >= right.failed_calls),
        "the problems are not ranked by failed calls"
    );
    ensure!(identify(&problems).len() == problems.len(), "a problem is listed twice");
    if reading.view == "check" {
        let expected = i32::from(problems.iter().any(|problem| problem.severity == Severity::Error));
        ensure!(
            reading.exit_code == Some(expected),
            "it exited with {:?}, not {expected}",
            reading.exit_code
        );
    }
    Ok(problems)
}

fn identify(problems: &[Problem]) -> BTreeSet<(Code, Severity, String, Option<String>)> {
    let identity =
        |problem: &Problem| (problem.code, problem.severity, problem.subject.clone(), problem.caller.clone());
    problems.iter().map(identity).collect()
}

/// Removes differences in case and markup.
pub(super) fn normalize(text: &str) -> String {
    text.to_lowercase().replace('`', "")
}
