//! Small tmpfs volumes for disk-full tests.
//!
//! The test process drops root, so a root helper process mounts and unmounts the volumes. However
//! the test process exits, the helper reads EOF on stdin and unmounts everything that it mounted.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;

const MOUNT_HELPER_SCRIPT: &str = r#"
trap '' INT TERM HUP QUIT
mounted=
while read -r what size dir; do
  case $what in
    mount) mount -t tmpfs -o "size=${size}m,mode=0700,uid=$1,gid=$2" domicile-test "$dir" && mounted="$mounted $dir" && echo done || echo failed ;;
    release) umount -l "$dir" && echo done || echo failed ;;
  esac
done
for dir in $mounted; do
  umount -l "$dir" 2>/dev/null
  rmdir -p "$dir" 2>/dev/null
done
"#;

/// The helper process with its stdin and stdout.
type MountHelper = (Child, ChildStdin, BufReader<ChildStdout>);

static MOUNT_HELPER: Mutex<Option<MountHelper>> = Mutex::new(None);

/// Starts the helper. Must be called while the process is still root. `uid` and `gid` will own the
/// mounted volumes.
pub fn start_mount_helper(uid: u32, gid: u32) {
    let mut child = Command::new("sh")
        .args([
            "-c",
            MOUNT_HELPER_SCRIPT,
            "volumes",
            &uid.to_string(),
            &gid.to_string(),
        ])
        // Use a separate process group, so that a signal to the test's group, such as Ctrl-C, does
        // not kill the helper before it cleans up.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let (input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    *MOUNT_HELPER.lock().unwrap() = Some((child, input, BufReader::new(output)));
}

/// Sends a command to the helper. Returns false if the command fails or no helper is running.
fn send_command(command: &str, size_mib: u32, dir: &Path) -> bool {
    let mut helper = MOUNT_HELPER.lock().unwrap();
    let Some((_, input, output)) = helper.as_mut() else {
        return false;
    };
    writeln!(input, "{command} {size_mib} {}", dir.display()).unwrap();
    let mut response = String::new();
    output.read_line(&mut response).unwrap();
    response.trim() == "done"
}

/// A mounted tmpfs, unmounted on drop.
pub struct TmpfsVolume {
    dir: PathBuf,
    size_mib: u32,
}

impl TmpfsVolume {
    /// Mounts a volume on an empty directory. Panics if mounting is not permitted.
    pub fn mount(dir: &Path, size_mib: u32) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        assert!(
            send_command("mount", size_mib, dir),
            "failed to mount a tmpfs on {}: run the tests as root, with the capability CAP_SYS_ADMIN",
            dir.display()
        );
        Self {
            dir: dir.to_owned(),
            size_mib,
        }
    }

    /// Writes a filler file until the volume is full.
    pub fn fill(&self) {
        let mut file = std::fs::File::create(self.dir.join("fill")).unwrap();
        let chunk = vec![0; 1 << 20];
        while file.write_all(&chunk).is_ok() {}
        while file.write_all(&[0; 4096]).is_ok() {}
    }

    /// Removes the filler file.
    pub fn free_space(&self) {
        let _ = std::fs::remove_file(self.dir.join("fill"));
    }
}

impl Drop for TmpfsVolume {
    fn drop(&mut self) {
        send_command("release", self.size_mib, &self.dir);
    }
}
