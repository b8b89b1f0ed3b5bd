# Builds and installs an earlier commit, for the upgrade test and for benchmarks that compare with it. Needs the Git history. Sourced after
# lib.sh.
# shellcheck shell=bash

# select_earlier_commit COMMIT: extracts the commit to $old_source, which the caller must remove.
select_earlier_commit() {
  # The image is cached under the commit's hash, because a branch moves.
  old_commit=$(git -C "$CHECKOUT" rev-parse --quiet --short=8 --verify "$1^{commit}") ||
    die "failed to find the commit $1: check its name, and fetch the whole history if the clone is shallow"
  old_archive=$CACHE/img/domicile-$old_commit${QUICK:+-quick}.tar
  old_source=$(mktemp -d)
  # Without --touch, Cargo would take the artifacts of another commit for current.
  git -C "$CHECKOUT" archive "$old_commit" | tar --extract --touch --directory "$old_source"
}

build_earlier_binary() (
  cd "$old_source" || exit
  # A wrapper changes the file names of the workspace's artifacts, so this build shares only the dependencies with the current one.
  export RUSTC_WORKSPACE_WRAPPER=/usr/bin/env
  if [[ -n ${QUICK:-} ]]; then build --bin domicile; else optimised --bin domicile; fi
)

# Replaces the binary in $BUILT, so run scripts/image afterward.
build_earlier_image() {
  [[ ! -e $old_archive ]] || return 0
  step "build domicile at $old_commit" build_earlier_binary
  step "write the image of $old_commit" testbed image --binary "$BUILT/domicile" --path /domicile --tag "domicile:$old_commit" --out "$old_archive"
}

install_earlier_commit() {
  step "load the image of $old_commit" testbed load "$old_archive"
  step "install the chart of $old_commit" helm install domicile "$old_source/charts/domicile" --namespace domicile-system --create-namespace \
    --set-string "image.repository=domicile,image.tag=$old_commit" --set admission.guardNodeRegistration=true --wait --timeout 120s
}
