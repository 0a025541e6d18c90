# Code that `run` and `cluster` share: argument parsing, NATS, a temporary directory, and repeated rounds with their medians.
# shellcheck shell=bash

programs=$(cd "${1:?the folder with duramen and duramen-bench is missing, like target/release}" && pwd)
rounds=${2:-5}
seconds=${DURAMEN_BESIDE_SECONDS:-5}
built=${XDG_CACHE_HOME:-$HOME/.cache}/duramen/beside
version=v2.15.2

mkdir -p "$built"
[ -x "$built/nats-server-$version" ] || {
  GOBIN=$built go install "github.com/nats-io/nats-server/v2@$version"
  mv "$built/nats-server" "$built/nats-server-$version"
}
(cd "${here:?}/nats" && go build -o "$built/producers" .)

scratch=$(mktemp -d)
started=()
finish() {
  kill "${started[@]}" 2>/dev/null || true
  wait "${started[@]}" 2>/dev/null || true
  rm -rf "$scratch"
}
trap finish EXIT

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
await() {
  for _ in $(seq 300); do
    (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null && return
    sleep 0.1
  done
  echo "nothing is listening on port $1:" >&2
  cat "$scratch"/*.log >&2
  exit 1
}

# bench ARGUMENTS: one measurement of duramen-bench, as JSON.
bench() {
  "$programs/duramen-bench" --directory "$scratch" --no-ceilings --seconds "$seconds" --json "$scratch/ours.json" "$@" \
    > /dev/null 2> "$scratch/bench.log" || { cat "$scratch/bench.log" >&2; exit 1; }
  python3 -c 'import json, sys; print(json.dumps(json.load(sys.stdin)["measurements"][0]))' < "$scratch/ours.json"
}

# note WORKLOAD SYSTEM: records the rate of the measurement on standard input.
note() {
  python3 -c 'import json, sys; print(json.dumps([*sys.argv[1:], json.load(sys.stdin)["records_per_second"]]))' "$@" >> "$scratch/results"
}

# rotated COUNT ITEMS: prints the items, one per line, with the first COUNT of them moved to the end.
rotated() {
  local items=("${@:2}")
  local first=$(($1 % ${#items[@]}))
  printf '%s\n' "${items[@]:first}" "${items[@]:0:first}"
}

# Lets the disk and the servers finish the work that the previous measurement has left.
settle() {
  sync --file-system "$scratch"
  sleep "${DURAMEN_BESIDE_SETTLE:-2}"
}

# compare WORKLOADS: calls `measure WORKLOAD SYSTEM` for each system that `systems WORKLOAD` prints. Both orders rotate from round to round,
# so that no system always follows the same load. Then prints each median, the range, and Duramen's ratio to it.
compare() {
  local round workload system all
  for ((round = 0; round < rounds; round++)); do
    echo "round $((round + 1)) of $rounds" >&2
    for workload in $(rotated "$round" "$@"); do
      read -ra all < <(systems "$workload")
      for system in $(rotated "$round" "${all[@]}"); do
        settle
        measure "$workload" "$system" | note "$workload" "$system"
      done
    done
  done
  python3 - "$scratch/results" <<'PYTHON'
import json, sys
from statistics import median
results = {}
for workload, system, rate in map(json.loads, open(sys.argv[1])):
    results.setdefault((workload, system), []).append(rate)
for (workload, system), rates in results.items():
    ratio = median(results[workload, "Duramen"]) / median(rates)
    print(f"{workload:12}{system:20}{median(rates):10,.0f} records/s{ratio:7.2f}   ({min(rates):,.0f} to {max(rates):,.0f})")
PYTHON
}
