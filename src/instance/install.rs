//! The init container's task: injects this executable, and `passwd` and `group` entries for its
//! user, into a pod with an arbitrary image.

use std::path::Path;

use anyhow::Context as _;
use nix::unistd::{getegid, geteuid};

use domicile_api::names::{SUPERUSER, paths};
use domicile_shared::files;

/// Copies the running executable to `target/domicile`, and writes `target/passwd` and
/// `target/group`.
///
/// The pod mounts the last two over those in `/etc`, because `initdb` refuses to run as a user
/// without a name. They describe the current user, since all containers of the pod run as the same
/// user.
pub fn install(target: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(target)
        .with_context(|| format!("failed to create directory {}", target.display()))?;
    let executable =
        std::fs::read("/proc/self/exe").context("failed to read the running executable")?;
    let (user, group) = (geteuid().as_raw(), getegid().as_raw());
    for (name, content, mode) in [
        ("passwd", passwd_file(user, group).into_bytes(), 0o644),
        ("group", group_file(group).into_bytes(), 0o644),
        // Written last, so that its presence implies that the other files exist.
        ("domicile", executable, 0o755),
    ] {
        let path = target.join(name);
        files::replace_durably(&path, &content, mode)
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(())
}

fn passwd_file(user: u32, group: u32) -> String {
    format!(
        "root:x:0:0:root:/root:/sbin/nologin\n\
         {SUPERUSER}:x:{user}:{group}:PostgreSQL:{}:/sbin/nologin\n\
         nobody:x:65534:65534:nobody:/:/sbin/nologin\n",
        paths::VOLUME
    )
}

fn group_file(group: u32) -> String {
    // OpenShift assigns GID 0, which then has two entries. The first one wins.
    format!("root:x:0:\n{SUPERUSER}:x:{group}:\nnobody:x:65534:\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn installs_executable_passwd_and_group() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("bin");
        for _ in 0..2 {
            install(&target).unwrap();
        }
        let executable = target.join("domicile");
        assert_eq!(
            std::fs::metadata(&executable).unwrap().permissions().mode() & 0o777,
            0o755
        );
        assert_eq!(
            std::fs::metadata(&executable).unwrap().len(),
            std::fs::metadata("/proc/self/exe").unwrap().len()
        );
        assert!(target.join("passwd").exists() && target.join("group").exists());
        assert_eq!(std::fs::read_dir(&target).unwrap().count(), 3);
    }

    #[test]
    fn any_uid_resolves_to_postgres() {
        for (user, group) in [(10001, 10001), (1_000_660_000, 0)] {
            let passwd = passwd_file(user, group);
            let name = crate::postgres::hba::user_name(&passwd, user);
            assert_eq!(name.as_deref(), Some("postgres"), "{passwd}");
            assert!(group_file(group).contains(&format!(":x:{group}:")));
        }
    }
}
