use std::{fs, process};

use super::*;

/// Returns the response to `line` without the descriptions.
async fn candidates(line: &str) -> String {
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let mut out = Vec::new();
    complete(&words, &mut out).await.unwrap();
    let out = String::from_utf8(out).unwrap();
    out.lines().filter_map(|line| line.split('\t').next()).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn completes_subcommands_flags_and_values() {
    for (line, expected) in [
        ("st", "status stat :4"),
        ("cache w", "warm :4"),
        ("edges -o a", "allow :4"),
        ("tap web --me", "--method :4"),
        ("-n status to", "top :4"),
        ("top --on", "--once :4"),
        ("status --cont", "--context :4"),
        ("status -o ", "text json yaml :4"),
        ("status --output=j", "json :4"),
        ("log web --level d", "debug :4"),
        ("check -f ", ":0"),
        ("--kubeconfig=", ":0"),
        ("top web ", ":4"),
        ("completion z", "zsh :4"),
    ] {
        assert_eq!(candidates(line).await, expected, "{line}");
    }
}

#[tokio::test]
async fn completes_from_selected_kubeconfig() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "contexts: [{name: test}, {name: live}]").unwrap();
    let kubeconfig = file.path().display();
    assert_eq!(candidates(&format!("--kubeconfig {kubeconfig} status --context l")).await, "live :4");
    assert_eq!(
        candidates(&format!("top --kubeconfig={kubeconfig} --context none dep")).await,
        "deployment/ :6"
    );
}

#[test]
fn bash_script_completes_subcommand_flags() {
    let mut script = Vec::new();
    print_plugin_completion_script(CompletionShell::Bash, &mut script).unwrap();
    let test = r#"
        COMP_WORDS=(kubectl-sidecar top --on) COMP_CWORD=2
        $(complete -p kubectl-sidecar | grep -oE '\-F \S+' | cut -c4-) kubectl-sidecar --on top
        echo "${COMPREPLY[@]}""#;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, [&script, test.as_bytes()].concat()).unwrap();
    let output = process::Command::new("bash").arg(file.path()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "--once\n", "{output:?}");
}
