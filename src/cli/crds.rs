//! `domicile crds`: prints the CustomResourceDefinitions, or writes them to a directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::output::print_text;
use domicile_api::crds;

/// The command line of `crds`.
#[derive(Debug, clap::Args)]
pub struct CrdsCommand {
    /// Write one file per CRD to this directory instead of printing the CRDs.
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl CrdsCommand {
    pub(crate) fn execute(&self) -> anyhow::Result<()> {
        match &self.dir {
            Some(dir) => write_dir(dir),
            None => print_text(&crds::yaml()?),
        }
    }
}

/// Writes [`crds::files`] to `dir`, creating it if necessary, and removes the files of CRDs that no
/// longer exist.
pub fn write_dir(dir: &Path) -> anyhow::Result<()> {
    let files = crds::files()?;
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    for entry in fs::read_dir(dir).with_context(|| format!("failed to read {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let generated =
            name.starts_with(&format!("{}_", domicile_api::GROUP)) && name.ends_with(".yaml");
        if generated && files.iter().all(|(current, _)| *current != name) {
            fs::remove_file(entry.path()).with_context(|| format!("failed to remove {name}"))?;
        }
    }
    for (name, yaml) in files {
        let path = dir.join(name);
        fs::write(&path, yaml).with_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(())
}
