//! Runs the programs of the SQL servers.

use std::path::Path;
use std::process::Command;

use rustix::process::geteuid;

/// Returns a command for a program that won't run as root. For root, it switches to an
/// unprivileged user, who then owns `dir`.
pub(crate) fn without_root(program: &Path, dir: &Path) -> Command {
    if !geteuid().is_root() {
        return Command::new(program);
    }
    let id = |flag| run(Command::new("id").args([flag, "nobody"])).trim().parse().unwrap();
    let (user, group) = (id("-u"), id("-g"));
    std::os::unix::fs::chown(dir, Some(user), Some(group)).unwrap();
    let setpriv = |capability: Option<&str>| {
        let mut command = Command::new("setpriv");
        command.args([&format!("--reuid={user}"), &format!("--regid={group}"), "--clear-groups"]);
        if let Some(capability) = capability {
            command.args(["--inh-caps", capability, "--ambient-caps", capability]);
            command.arg("--securebits=+no_setuid_fixup");
        }
        command
    };
    // A program in a clone below /root needs a capability to find its files. Docker only allows
    // `dac_override`.
    for capability in [None, Some("+dac_read_search"), Some("+dac_override")] {
        let probe = setpriv(capability).args(["test", "-x"]).arg(program).output();
        if probe.expect("root needs setpriv from util-linux").status.success() {
            let mut command = setpriv(capability);
            command.arg(program);
            return command;
        }
    }
    panic!("only root can run {}; move the clone to a world-readable folder", program.display());
}

/// Runs a command and returns its output. Panics with that output if the command fails.
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.current_dir("/").output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    assert!(output.status.success(), "{command:?} failed:\n{stdout}{stderr}");
    stdout.into_owned()
}
