# Paths and build settings for all scripts, and the functions that compile the image and the plugin. `make image` and `make plugin` also run
# on macOS, so this file, rust.sh, image and plugin must work with Bash 3.2 and BSD tools.
# shellcheck shell=bash disable=SC2034 # The scripts that source this file use its variables.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf '%s\n' "$*"; }
die() { printf 'FAIL  %s\n' "$*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }

CACHE=${CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/domicile}
mkdir -p "$CACHE"
CACHE=$(cd "$CACHE" && pwd -P)
# Include tools that scripts/setup may have just installed.
export PATH=$PATH:$HOME/.cargo/bin:/usr/local/go/bin
source scripts/rust.sh
use_pinned_rust || true # Not every script needs Rust.
VERSION=${VERSION:-$(sed -n '/workspace.package/,/^version/s/^version = "\(.*\)"/\1/p' Cargo.toml)}
IMAGE=${IMAGE:-domicile:$VERSION}
# Run rustc outside the checkout, so that rustup does not download the pinned toolchain for a script that does not need it.
TARGET=$(cd / && rustc -vV 2>/dev/null | sed -n 's/^host: //p') || case $(uname -s) in
  Darwin) TARGET=$(uname -m | sed s/arm64/aarch64/)-apple-darwin ;;
  *) TARGET=$(uname -m)-unknown-linux-gnu ;;
esac
# QUICK=1 selects an unoptimized build, which takes a third of the time, for the demo and the tests. Its artifacts go to a separate
# directory, so that they are not mistaken for release artifacts.
OUT=target${QUICK:+/quick}
ARCHIVE=$OUT/domicile-image.tar

# All checkouts are built in one directory, into which only changed files are copied. Cargo compares timestamps, not contents, so a fresh
# clone would otherwise rebuild the whole workspace, which takes minutes.
SOURCE=$CACHE/source
if [[ . -ef $SOURCE ]]; then
  : # Another script has copied the sources, and holds the lock.
elif [[ $TARGET == *-linux-* ]] && has rsync && has flock; then
  export CHECKOUT=$PWD
  mkdir -p "$SOURCE" target/quick
  # Runs from the same checkout may overlap. A run from another checkout waits until they have finished.
  exec 8>>"$CACHE/source.lock"
  until flock -s 8 && [[ $(cat "$CACHE/source.of" 2>/dev/null) == "$CHECKOUT" ]]; do
    flock -n 8 || {
      say "...   waiting for the run in $(cat "$CACHE/source.of") to finish"
      flock 8
    }
    printf '%s\n' "$CHECKOUT" >"$CACHE/source.of"
  done
  # Keep the failing cases that proptest stores next to the sources. Exclude the cache in case it is inside the checkout.
  rsync --recursive --links --perms --checksum --delete --filter='protect proptest-regressions' \
    --exclude=/.git --exclude=/target --exclude="/${CACHE#"$CHECKOUT/"}" "$CHECKOUT/" "$SOURCE/"
  ln -sfn "$CHECKOUT/target" "$SOURCE/target"
  cd "$SOURCE"
else
  # Build in the checkout. Its timestamps are unrelated to those of the shared build directory, so it needs its own.
  export CHECKOUT=$PWD
  SOURCE=$PWD
  CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}
  mkdir -p target/quick
fi
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$CACHE/target}

# cargo_variable TARGET SETTING: prints the name of the environment variable for one of Cargo's settings for that target.
cargo_variable() { say "CARGO_TARGET_$1_$2" | LC_ALL=C tr '[:lower:]-' '[:upper:]_'; }
link_statically() {
  local flags='-C target-feature=+crt-static'
  # On arm64, Debian's static glibc can address only 32 KiB of the global offset table, which position-independent code overflows. A static
  # executable for this target has a fixed address in any case.
  [[ $1 != aarch64-*-linux-gnu ]] || flags="$flags -C relocation-model=static"
  export "$(cargo_variable "$1" RUSTFLAGS)=$flags"
}
link_dynamically() { unset "$(cargo_variable "$1" RUSTFLAGS)"; }

# All builds use the same flags, so that each dependency is compiled once. The binary is linked statically, because it runs in an empty
# image and is injected into arbitrary PostgreSQL images. With an explicit target, these flags do not apply to build scripts and procedural
# macros.
export CARGO_BUILD_TARGET=$TARGET
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS # These would override the target flags.
link_statically "$TARGET"
BUILT=$CARGO_TARGET_DIR/$TARGET/debug
OPTIMISED=$CARGO_TARGET_DIR/$TARGET/release

# Always select the same packages and features. With another selection, Cargo would enable different features for the dependencies and
# recompile them.
workspace_flags=(--locked --workspace --all-features)
# The workspace has no examples, but asking for them enables the features that the tests' dependencies need, as `cargo test` does.
build() { cargo build "${workspace_flags[@]}" --examples "$@"; }

# Builds with the release profile. The image and the benchmarks select the same packages, so that they share their compiled dependencies.
release_flags=(--locked --release --package domicile --package domicile-image --package domicile-benchmarks --package domicile-testbed)
optimised() { cargo build "${release_flags[@]}" "$@"; }

# architecture NAME: prints amd64 or arm64.
architecture() {
  case $1 in
    amd64 | x86_64) say amd64 ;;
    arm64 | aarch64) say arm64 ;;
    *) die "unsupported architecture $1: use amd64 or arm64" ;;
  esac
}
HOST_ARCH=$(architecture "${TARGET%%-*}")

# rust_target ARCH: prints Rust's name for that architecture on this operating system.
rust_target() { say "$1-${TARGET#*-}" | sed 's/^amd64/x86_64/; s/^arm64/aarch64/'; }

# c_compiler TARGET: prints the name of the C compiler and linker. The compiler on macOS supports both architectures.
c_compiler() {
  if [[ $1 == "$TARGET" || $1 == *-darwin ]]; then say cc; else say "${1%%-*}-linux-${1##*-}-gcc"; fi
}

# missing_compiler ARCH: prints what this machine lacks to compile for that architecture, or nothing.
missing_compiler() {
  local compiler
  compiler=$(c_compiler "$(rust_target "$1")")
  if ! has cargo; then
    say "cargo is not installed. Install Rust from https://rustup.rs"
  elif [[ $compiler == cc ]]; then
    cc --version >/dev/null 2>&1 || say "the C compiler cc is not installed. Install gcc, or on macOS run xcode-select --install"
  elif ! has "$compiler"; then
    say "the cross-compiler $compiler is not installed. On Debian or Ubuntu, install gcc-$(say "${compiler%-gcc}" | tr _ -) and libc6-dev-$1-cross"
  fi
}

# missing_for_image ARCH: prints what this machine lacks to build a static Linux binary for that architecture, or nothing.
missing_for_image() {
  local missing glibc program
  missing=$(missing_compiler "$1")
  glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || true
  if [[ $TARGET != *-linux-* ]]; then
    say "only Linux can compile the image's binary"
  elif [[ -n $missing ]]; then
    say "$missing"
  elif [[ $glibc =~ \ 2\.([0-9]+) ]] && ((BASH_REMATCH[1] < 34)); then
    # Older versions load their DNS resolver from a shared library, which the image does not have.
    say "a binary that is statically linked with $glibc cannot resolve host names. Build on a system with glibc 2.34 or later"
  else
    program=$(mktemp)
    "$(c_compiler "$(rust_target "$1")")" -static -x c -o "$program" - <<<'int main(void) { return 0; }' 2>/dev/null ||
      say "the static C library for $1 is not installed. Install glibc-static (Fedora, RHEL), glibc-devel-static (SUSE) or libc6-dev (Debian; libc6-dev-$1-cross to cross-compile)"
    rm -f "$program"
  fi
}

check_image_name() {
  local pattern='^[a-z0-9][a-z0-9._:/-]*:[A-Za-z0-9_][A-Za-z0-9._-]*$'
  [[ $IMAGE =~ $pattern ]] || die "invalid IMAGE=$IMAGE: use the form NAME:TAG with a lowercase name, such as registry.example/domicile:$VERSION"
}

# use_conda_packages PACKAGE=VERSION…: installs the packages from conda-forge into the cache, without their dependencies, and puts their
# programs first on the PATH.
use_conda_packages() {
  local folder
  folder=$CACHE/conda/${1/=/-}-$(say "$*" | cksum | cut -d ' ' -f 1)
  if [[ ! -e $folder/complete ]]; then
    has micromamba && rm -rf "$folder" &&
      micromamba create --yes --quiet --prefix "$folder" --override-channels --channel conda-forge --no-deps "$@" &&
      touch "$folder/complete" || return
  fi
  PATH=$folder/bin:$PATH
}

# use_cross_compiler TARGET: selects a linker, and a Rust toolchain that has the standard library for that target.
use_cross_compiler() {
  # conda-forge has no standard library for other architectures in the pinned version.
  local fallback=1.94.0
  export "$(cargo_variable "$1" LINKER)=$(c_compiler "$1")"
  [[ ! -d $(rustc --print target-libdir --target "$1") ]] || return 0
  ! { has rustup && rustup target add "$1"; } || return 0
  say "note  rustup cannot install the target $1; trying Rust $fallback from conda-forge"
  use_conda_packages "rust=$fallback" "rust-std-$TARGET=$fallback" "rust-std-$1=$fallback" ||
    die "failed to install Rust's standard library for $1: run 'rustup target add $1', or install micromamba"
}

# compile ARCH PACKAGE: builds the binary domicile, kubectl-domicile or domicile-image, and sets $BINARY to its path.
compile() {
  local target profile=release
  target=$(rust_target "$1")
  [[ -z ${QUICK:-} ]] || profile=debug
  [[ $profile == release || $target == *-linux-* ]] || die "QUICK=1 builds the whole workspace, which compiles only on Linux"
  BINARY=$CARGO_TARGET_DIR/$target/$profile/$2
  (
    CARGO_BUILD_TARGET=$target
    link_statically "$target"
    [[ $target == "$TARGET" ]] || use_cross_compiler "$target"
    if [[ $profile == release && $2 == kubectl-domicile ]]; then
      # The plugin runs on workstations, whose name service modules (mDNS, systemd-resolved) do not work with a statically linked glibc.
      link_dynamically "$target"
      cargo build --locked --release --package "$2" --bin "$2"
    elif [[ $profile == release ]]; then
      optimised --bin "$2"
    elif [[ $target == "$TARGET" ]]; then
      build --bins
    else
      CARGO_INCREMENTAL=0 cargo build --locked --package domicile --package kubectl-domicile --bins
    fi
  )
}

# write_image ARGUMENT…: writes the archive of the image $IMAGE. See `domicile-image --help` for the arguments.
write_image() { compile "$HOST_ARCH" domicile-image && "$BINARY" --tag "$IMAGE" "$@"; }
