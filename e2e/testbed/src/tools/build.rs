//! Builds the test bed's tools from source.
//!
//! All tools are packages of one Go module, `e2e/testbed/tools/programs`, so shared dependencies
//! are compiled once. With Go's build cache, a tool that is requested later needs little more than
//! linking.

use super::{KWOK, Tool, create_staging_dir, install_staged};
use crate::layout::cache_dir;
use crate::run::{print_status, run_with_progress, succeeds};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The Go module's files, as path and content.
const MODULE_FILES: [(&str, &str); 5] = [
    ("go.mod", include_str!("../../tools/programs/go.mod")),
    ("go.sum", include_str!("../../tools/programs/go.sum")),
    (
        "kubernetes/main.go",
        include_str!("../../tools/programs/kubernetes/main.go"),
    ),
    (
        "etcd/main.go",
        include_str!("../../tools/programs/etcd/main.go"),
    ),
    (
        "coredns/main.go",
        include_str!("../../tools/programs/coredns/main.go"),
    ),
];

/// Linker flags. Kubernetes feature gates misbehave without the version information.
const LDFLAGS: &str = "-s -w -X k8s.io/component-base/version.gitVersion=v1.37.2 \
     -X k8s.io/component-base/version.gitMajor=1 -X k8s.io/component-base/version.gitMinor=37 \
     -X k8s.io/component-base/version.gitTreeState=clean";

/// The directories in kwok's module that hold the stages that the test bed uses.
const KWOK_STAGES: [&str; 3] = ["pod/fast", "node/fast", "node/heartbeat-with-lease"];

/// Returns the source of a package that is defined in this repository.
pub(super) fn local_source(package: &str) -> Option<&'static str> {
    let path = format!("{}/main.go", package.strip_prefix("./")?);
    let file = MODULE_FILES.iter().find(|(name, _)| *name == path)?;
    Some(file.1)
}

/// Builds the tools in one `go build` and installs them in the cache.
pub(super) async fn build(tools: &[Tool]) -> Result<()> {
    ensure!(
        succeeds(&["go", "version"]).await,
        "Go is not installed; run scripts/setup"
    );
    let base = cache_dir()?;
    let module = base.join("build/programs");
    for (name, text) in MODULE_FILES {
        let path = module.join(name);
        let dir = path
            .parent()
            .context("a source file has no parent directory")?;
        fs::create_dir_all(dir)
            .and_then(|()| fs::write(&path, text))
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    let mut packages: Vec<&str> = tools
        .iter()
        .flat_map(|t| t.binaries.iter().map(|(_, package)| *package))
        .collect();
    packages.dedup();

    let names: Vec<_> = tools
        .iter()
        .map(|t| format!("{} {}", t.name, t.version))
        .collect();
    let description = format!("building {}", names.join(", "));
    print_status("...", &description, None);
    let log = base.join("log/build-programs.log");
    let package_count = count_packages(&module, &packages, &log).await?;
    let out = module.join("out");
    fs::create_dir_all(&out).with_context(|| format!("failed to create {}", out.display()))?;
    let mut command = go_command(&module);
    // Skip DWARF generation: it takes a fifth of the build time, and the linker strips it anyway.
    command.args(["build", "-v", "-trimpath", "-gcflags=all=-dwarf=false"]);
    command.args(["-ldflags", LDFLAGS, "-o"]);
    command.arg(format!("{}/", out.display())).args(&packages);
    let progress = |log: &str| match count_package_lines(log) {
        n if n < package_count => format!("{n} of {package_count} packages"),
        _ => "linking".to_owned(),
    };
    run_with_progress(&description, &mut command, &log, progress).await?;

    for tool in tools {
        let dir = create_staging_dir(tool)?;
        for (name, package) in tool.binaries {
            let built = out.join(package.rsplit('/').next().unwrap_or(package));
            // A binary with several names is stored once, through hard links.
            fs::hard_link(&built, dir.join(name))
                .with_context(|| format!("failed to install {name} from {}", built.display()))?;
        }
        if tool.name == KWOK.name {
            write_kwok_stages(&module, &dir.join("stages.yaml")).await?;
        }
        install_staged(tool, &dir)?;
    }
    let _ = fs::remove_dir_all(&module);
    Ok(())
}

/// Counts the packages to compile, including dependencies. Go downloads the modules for this, which
/// can take a minute.
async fn count_packages(module: &Path, packages: &[&str], log: &Path) -> Result<usize> {
    let mut list = go_command(module);
    list.args(["list", "-deps"]).args(packages);
    let progress = |log: &str| format!("{} modules", log.lines().count());
    run_with_progress("fetching Go module sources", &mut list, log, progress).await?;
    let listing =
        fs::read_to_string(log).with_context(|| format!("failed to read {}", log.display()))?;
    Ok(count_package_lines(&listing))
}

/// Counts the package names in Go's output, ignoring its messages about modules.
fn count_package_lines(log: &str) -> usize {
    log.lines().filter(|l| !l.starts_with("go: ")).count()
}

fn go_command(dir: &Path) -> Command {
    let mut command = Command::new("go");
    command
        .current_dir(dir)
        .env("CGO_ENABLED", "0")
        .env("GOFLAGS", "-mod=readonly")
        .env("GOTOOLCHAIN", "auto")
        // Compiler processes are short-lived, so they can collect garbage less often.
        .env("GOGC", "400");
    command.env_remove("GOWORK");
    command
}

async fn capture_stdout(command: &mut Command) -> Result<String> {
    let output = command.output().await.context("failed to start Go")?;
    ensure!(
        output.status.success(),
        "go list failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

async fn write_kwok_stages(module: &Path, out: &Path) -> Result<()> {
    let listing = capture_stdout(go_command(module).args([
        "list",
        "-m",
        "-f",
        "{{.Dir}}",
        "sigs.k8s.io/kwok",
    ]))
    .await?;
    let kwok = PathBuf::from(listing.trim());
    let mut stages = Vec::new();
    for dir in KWOK_STAGES {
        let dir = kwok.join("kustomize/stage").join(dir);
        let mut files: Vec<_> = fs::read_dir(&dir)
            .with_context(|| format!("failed to read {}", dir.display()))?
            .flatten()
            .map(|e| e.path())
            .filter(|p| {
                p.extension().is_some_and(|e| e == "yaml") && !p.ends_with("kustomization.yaml")
            })
            .collect();
        files.sort();
        for file in files {
            stages.push(
                fs::read_to_string(&file)
                    .with_context(|| format!("failed to read {}", file.display()))?,
            );
        }
    }
    ensure!(
        !stages.is_empty(),
        "no kwok stage definitions found in {}",
        kwok.display()
    );
    fs::write(out, stages.join("\n---\n"))
        .with_context(|| format!("failed to write {}", out.display()))
}

#[cfg(test)]
mod tests {
    use super::super::{COREDNS, ETCD, HELM, KUBERNETES, METRICS_SERVER};
    use super::*;

    #[test]
    fn versions_match_go_mod() {
        for (tool, module) in [
            (KUBERNETES, "k8s.io/kubernetes"),
            (ETCD, "go.etcd.io/etcd/server/v3"),
            (COREDNS, "github.com/coredns/coredns"),
            (HELM, "helm.sh/helm/v4"),
            (METRICS_SERVER, "sigs.k8s.io/metrics-server"),
            (KWOK, "sigs.k8s.io/kwok"),
        ] {
            let line = format!("{module} {}", tool.version);
            assert!(MODULE_FILES[0].1.contains(&line), "{line}");
        }
        assert!(LDFLAGS.contains(&format!("gitVersion={} ", KUBERNETES.version)));
    }

    #[test]
    fn local_packages_have_sources() {
        for tool in [KUBERNETES, ETCD, COREDNS, HELM, METRICS_SERVER, KWOK] {
            for (name, package) in tool.binaries {
                assert_eq!(
                    package.starts_with("./"),
                    local_source(package).is_some(),
                    "{name}"
                );
            }
        }
    }
}
