# Records the hardware and the CPU load of a benchmark run. Sourced after lib.sh.
# shellcheck shell=bash

# Read before the build, since the checkout may change during a run. Only the product's code makes it dirty.
measured_commit=$(git -C "$CHECKOUT" rev-parse --short HEAD 2>/dev/null || true)
git -C "$CHECKOUT" diff --quiet HEAD -- src Cargo.toml Cargo.lock 2>/dev/null || measured_commit+=-dirty

# cpu_ticks: prints the total, busy, I/O wait and steal time of all CPUs since boot.
cpu_ticks() { awk '/^cpu / { busy = $2 + $3 + $4 + $7 + $8; printf "%.0f %.0f %.0f %.0f\n", busy + $5 + $6 + $9, busy, $6, $9 }' /proc/stat; }

# cpu_percent_since TICKS: prints the busy, I/O wait and steal time since that output of cpu_ticks, in percent.
cpu_percent_since() {
  awk '{ total = $5 > $1 ? $5 - $1 : 1; printf "%.0f %.0f %.0f\n", 100 * ($6 - $2) / total, 100 * ($7 - $3) / total, 100 * ($8 - $4) / total }' \
    <<<"$1 $(cpu_ticks)"
}

# with_load_recorded NAME COMMAND…: runs the command, and appends one line to target/figures/NAME.load.jsonl, even if the command fails.
with_load_recorded() {
  local file=target/figures/$1.load.jsonl ticks before busy iowait steal begin status=0
  shift
  ticks=$(cpu_ticks)
  sleep 3 # The sampling period.
  read -r before _ < <(cpu_percent_since "$ticks")
  # An idle test bed needs less than half a core.
  ((before * $(nproc) <= 50)) || say "note  the CPUs are $before% busy before the benchmark starts. Stop other programs to get comparable results"
  ticks=$(cpu_ticks) begin=$EPOCHSECONDS
  "$@" || status=$?
  read -r busy iowait steal < <(cpu_percent_since "$ticks")
  mkdir -p target/figures
  {
    printf '{"start":"%s","seconds":%d,"exitCode":%d,"commit":"%s",' "$(date --utc --date="@$begin" +%FT%TZ)" $((EPOCHSECONDS - begin)) \
      "$status" "$measured_commit"
    printf '"cpu":"%s","cores":%d,"memoryMiB":%d,' "$(LC_ALL=C lscpu | sed -n '/^Model name:/{s/[^:]*: *//;s/["\\]//g;p;q}')" "$(nproc)" \
      "$(awk '/^MemTotal/ { printf "%d", $2 / 1024 }' /proc/meminfo)"
    printf '"busyPercentBefore":%d,"busyPercent":%d,"iowaitPercent":%d,"stealPercent":%d}\n' "$before" "$busy" "$iowait" "$steal"
  } >>"$file"
  say "load  CPUs $before% busy before the run and $busy% during it, with $steal% steal time; written to $file"
  return "$status"
}
