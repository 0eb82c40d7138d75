# shellcheck shell=bash
# The parts of .ci/run and .ci/full, which set $full to false and true. Each part_NAME runs in a shell of its own.
set -uo pipefail
# With -trimpath the builds of releases and of nested modules share the cache; internal/tidy then needs GOROOT.
export GOTOOLCHAIN=local GOFLAGS="${GOFLAGS:-} -trimpath" GOROOT="$(go env GOROOT)"
# Compiling is much of a run from an empty cache. No debugger reads these builds, and the compiler may use more memory.
GOFLAGS+=" -gcflags=all=-dwarf=false -ldflags=-w '-toolexec=env GOGC=400'"

all_parts=(checks tests race proofs chaos mutants fuzz examples interop faults bench)
# The commit's hash chooses the samples of .ci/run, so that a second run on one commit runs the same ones.
commit=$(git rev-parse --short=8 HEAD)
pick=$((16#${commit:0:8}))

# main [PART...] runs the parts, all by default, and prints a summary. It fails if one of them failed.
main() {
  local part status=0
  [ $# -gt 0 ] || set -- "${all_parts[@]}"
  for part; do
    declare -F "part_$part" >/dev/null || { echo "usage: $0 [PART...], of: ${all_parts[*]}" >&2; exit 2; }
  done
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  # With -trimpath staticcheck's cache answers for every checkout alike, and its findings have the paths of the first.
  export STATICCHECK_CACHE=$work/staticcheck
  go build -C .ci/tools -o "$work/report" ./report || exit
  for part; do printf '%-4s %-8s did not run\n' - "$part" >"$work/$part.summary"; done
  schedule "$@"
  printf '\n== summary of %s (%ds)\n' "$commit" $SECONDS
  for part; do
    cat "$work/$part.summary"
    grep -q '^ok ' "$work/$part.summary" || status=1
  done
  return $status
}

# schedule PART... runs checks first and faults last, each alone. In between, the parts that only compute run beside
# the others at a lower priority, in the time in which those wait, and their output follows.
schedule() {
  local part first=() ahead=() behind=() last=()
  for part; do
    case $part in
    checks) first+=("$part") ;;
    proofs | mutants | fuzz) behind+=("$part") ;;
    faults) last+=("$part") ;;
    *) ahead+=("$part") ;;
    esac
  done
  record_parts "${first[@]}"
  if [ ${#ahead[@]} = 0 ]; then
    record_parts "${behind[@]}"
  else
    {
      renice -n 15 -p $BASHPID >/dev/null
      record_parts "${behind[@]}"
    } >"$work/behind.log" | record_parts "${ahead[@]}" </dev/null # a pipeline, unlike a background job, ends with Ctrl-C
    cat "$work/behind.log"
  fi
  record_parts "${last[@]}"
}

# record_parts PART... runs the parts in turn. .ci/run starts none after a failure.
record_parts() {
  local part
  for part; do
    if $full || ! grep -q '^FAIL ' "$work"/*.summary; then record_part "$part"; fi
  done
}

# record_part NAME runs a part, and writes its lines of the summary.
record_part() {
  local start=$SECONDS result=ok log=$work/$1.log
  printf '\n== %s (%ds)\n' "$1" $SECONDS
  run_part "$1" 2>&1 | tee "$log"
  [ "${PIPESTATUS[0]}" = 0 ] || result=FAIL
  {
    printf '%-4s %-8s %5ds, %d skipped\n' $result "$1" $((SECONDS - start)) "$(grep -c '^skip ' "$log")"
    if $full; then grep -E '^(skip|FAIL) ' "$log" | sed 's/^/       /'; fi
  } >"$work/$1.summary"
}

# run_part NAME: a step that fails makes the part fail. Only .ci/full goes on to the next step.
run_part() (
  failed=0
  set -E
  trap 'failed=1; $full || exit 1' ERR
  "part_$1"
  exit $failed
)

# gotest ARG... is go test, condensed by tools/report, which takes its flags from the array $report. It does not vet:
# checks and lint_nested do, and go test would analyze every dependency again.
report=()
gotest() { go test -json -vet=off -count=1 -timeout "$(by_depth 30m 3h)" "$@" | "$work/report" "${report[@]}"; }
# by_depth RUN FULL prints the value for the script that is running.
by_depth() { if $full; then echo "$2"; else echo "$1"; fi; }
tool() { GOGC=400 GOMEMLIMIT=4GiB go tool -modfile="$root/.ci/tools/go.mod" "$@"; }
# none TITLE COMMAND... fails if the command fails or prints anything.
none() {
  local out
  out=$("${@:2}" 2>&1 | sed '/^go: downloading /d') && [ -z "$out" ] || { printf 'FAIL %s:\n%s\n' "$1" "$out"; return 1; }
}
root=$PWD

part_checks() {
  local files os per_os=(./wal/... ./mq/internal/{burst,pack} ./internal/base/sendfile)
  mapfile -t files < <(git ls-files '*.go')
  none 'not gofumpt-ed' tool gofumpt -l "${files[@]}"
  go mod tidy -diff
  go mod verify
  go vet ./...
  if $full; then per_os=(./...); fi
  for os in darwin windows; do
    GOOS=$os go vet -gcflags='all=-N -l -dwarf=false' "${per_os[@]}" # vet needs only the types of what it compiles
  done
  none 'go fix would change' go fix -diff ./...
  tool staticcheck ./...
  none 'dead code' tool deadcode -test ./...
  (cd .ci/tools && go vet ./... && gotest ./...)
}

part_tests() {
  install_packages zsh # the command's completion
  gotest ./...
}

# internal/tidy only reads source.
part_race() {
  local packages
  mapfile -t packages < <(go list ./... | grep -v /internal/tidy$)
  gotest -race -short "${packages[@]}"
}

# simulate PACKAGE FIXED FRESH runs the seeds 1 to FIXED, then FRESH seeds that no run has tried before.
simulate() {
  local times fresh=$(($(date +%s) * 10000))
  times=$(by_depth 1 6)
  echo "$1: seeds 1-$(($2 * times)), and $(($3 * times)) from $fresh"
  gotest "$1" -run 'TestSim$' -seeds "1-$(($2 * times))"
  gotest "$1" -run 'TestSim$' -seeds "$fresh-$((fresh + $3 * times - 1))"
}

# Each package's DESIGN.md has the commands for longer runs.
part_proofs() {
  export GOGC=400
  echo 'wal: every crash, every bit flip, every failed operation, killed processes'
  if $full; then
    gotest ./wal -run 'Test(CrashEverywhere|BitFlips|ErrorWalk|Kill9|KilledThenCrash|Soak)$' -full -kills 200 -soak 10000
  else
    gotest ./wal -run 'Test(CrashEverywhere|BitFlips|ErrorWalk|Kill9)$' -full -kills 99
  fi
  simulate ./zk/internal/zab 1000 250
  simulate ./mq/internal/mqsim 500 150
  simulate ./mq/internal/mqsim/txnsim 100 25
  simulate ./mq/internal/mqsim/groupsim 100 25
  simulate ./mq/internal/mqsim/queuesim 100 25
}

# These tests take whole clusters through random faults. The part "tests" runs only their first few seeds.
part_chaos() {
  $full || { echo 'skip further seeds: left to .ci/full'; return 0; }
  chaos ./mq TestQueueUnderFaults
  chaos ./mq TestRequestsInChaos
  chaos ./mq TestReassignInChaos
  chaos ./mq TestNodesGrowInChaos
  chaos ./mq TestNodesGrowAndShrinkInChaos
  chaos ./mq/internal/broker TestChaos
  chaos ./mq/internal/broker TestTopicChaos
  chaos ./mq/internal/broker TestDirectoriesInChaos
  chaos ./mq/internal/exchange TestUnderFaults
  chaos ./mq/mqtt TestUnderFaults
  chaos ./mq/periodic TestEachTickOnceUnderKills
  chaos ./examples/vivarium/internal/transfer TestDelayedMessagesThroughCrashes
  chaos ./zk TestClientChaos
  chaos ./zk/internal/server TestBeginningsInChaos
  chaos ./zk/recipes TestChaos
  chaos ./zk/zktest TestChaos
}

# chaos PACKAGE TEST runs a test on 25 seeds.
chaos() {
  report=(-want "$2")
  gotest "$1" -run "^$2\$" -seeds 0-24
}

# .ci/run builds all mutants of wal and a twentieth of each other package's, rounded up.
part_mutants() {
  local packages package names i chosen
  export GOGC=400
  report=(-each -show 'found by')
  mapfile -t packages < <(git ls-files '*.mutant' | sed 's|^|./|; s|/testdata/.*||' | sort -u)
  if $full; then
    gotest "${packages[@]}" -run 'TestMutants$' -mutants all
    return 0
  fi
  for package in "${packages[@]}"; do
    mapfile -t names < <(basename -s .mutant "$package"/testdata/mutants/*.mutant)
    chosen=
    for ((i = 0; i * 20 < ${#names[@]}; i++)); do chosen+=${names[(pick + i) % ${#names[@]}]},; done
    [ "$package" != ./wal ] || chosen=all
    gotest "$package" -run 'TestMutants$' -mutants "$chosen"
  done
}

# .ci/run fuzzes every other package. The seeds of all targets are among the tests.
part_fuzz() {
  local dir i=$pick
  for dir in $(git grep -l '^func Fuzz' -- '*_test.go' ':!internal/interop' ':!internal/bench' | xargs -n 1 dirname | sort -u); do
    if $full || ((++i % 2)); then fuzz "$dir"; else echo "skip fuzzing $dir: left to other commits and .ci/full"; fi
  done
}

# fuzz DIR runs each fuzz target of a package a number of times: Go can report the end of a timed run as a failure.
fuzz() (
  cd "$1" && go test -vet=off -c -fuzz . -o "$work/fuzz" . || exit
  for target in $("$work/fuzz" -test.list '^Fuzz'); do
    out=$("$work/fuzz" -test.run '^$' -test.fuzz "^$target\$" -test.fuzzcachedir "$work/corpus/$1" \
      -test.fuzztime "${FUZZTIME:-$(by_depth 4000x 20000x)}" -test.fuzzminimizetime 1x 2>&1) ||
      { printf 'FAIL %s %s\n%s\n' "$1" "$target" "$out"; exit 1; }
    echo "ok   $1 $target"
  done
)

# The Debian packages of the third-party programs that interop and bench drive.
counterparts=(zookeeper kcat libzookeeper-mt-dev python3-venv burrow chromium mosquitto mosquitto-clients amqp-tools)

# install_packages PACKAGE... installs those that are missing. It changes the machine only where CI=true.
install_packages() {
  local missing=() package apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=60) why
  for package; do
    dpkg -s "$package" >/dev/null 2>&1 || missing+=("$package")
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  [ "$(id -u)" = 0 ] || apt=(sudo -n "${apt[@]}")
  if [ "${CI:-}" != true ]; then
    why='CI is not true'
  elif why=$("${apt[@]}" update 2>&1); then
    for package in "${missing[@]}"; do # one at a time: a distribution may lack one of them
      why=$("${apt[@]}" install --no-install-recommends "$package" 2>&1) || echo "skip installing $package: ${why##*$'\n'}"
    done
    return 0
  fi
  echo "skip installing ${missing[*]}: ${why##*$'\n'}"
}

# lint_nested runs vet on the nested module in the current directory, and staticcheck on its files that older-files.txt
# does not list.
lint_nested() {
  go vet ./...
  none "staticcheck in $PWD" newer_findings
}

newer_findings() {
  local older=$root/.ci/older-files.txt packages
  mapfile -t packages < <(git ls-files --full-name '*.go' ':!*testdata*' | grep -vxFf "$older" | sed "s|^|$root/|; s|/[^/]*$||" | sort -u)
  [ ${#packages[@]} -gt 0 ] || return 0
  { tool staticcheck "${packages[@]}" 2>&1 || [ $? = 1 ]; } | # status 1: it has findings, perhaps in older files only
    awk -F: -v dir="${PWD#"$root"/}/" 'NR == FNR { older[$0]; next } !/^\t/ && !((dir $1) in older)' "$older" -
}

# These examples are modules of their own: they need OpenTelemetry, a driver for PostgreSQL, amqp091-go, and WebSockets.
part_examples() {
  install_packages postgresql
  cd examples/bus || exit
  test_example
  cd "$root" && cd examples/mqtt || exit
  test_example
}

test_example() {
  go mod tidy -diff
  lint_nested
  gotest ./...
}

part_interop() {
  install_packages "${counterparts[@]}"
  cd internal/interop || exit
  lint_nested
  if $full; then
    report=(-slow 20s)
    gotest -skip '^Test(SickNode|PahoSuite|CuratorTests)$' ./...
    # These suites have races of their own, which a busy machine makes likelier: see CONTRIBUTING.md.
    report=(-slow 20s -each)
    gotest -p 1 ./mqtt ./zkclients -run '^Test(PahoSuite|CuratorTests)$'
  else
    gotest -short -skip '^TestSickNode$' ./... | tee "$work/short.log"
    run_long_tests
  fi
}

# long_tests prints "PACKAGE TEST" for each test that -short has skipped, divided as long-tests.txt says.
long_tests() {
  awk 'NR == FNR { if (NF && !/^#/) rule[$1] = $0; next }
    $1 == "skip" {
      sub(/:$/, "", $3)
      for (name in rule) if (split(rule[name], part) && part[2] == "always" && index($3, name "/") == 1) next
      n = split(rule[$3], part)
      if (n == 0) print $2, $3
      else if (part[2] == "-") print "left to .ci/full: " $2, $3 >"/dev/stderr"
      else for (i = 2; i <= n; i++) print $2, $3 "/" part[i]
    }' "$root/.ci/long-tests.txt" "$work/short.log" | LC_ALL=C sort
}

# run_long_tests starts with the test that the commit's hash chooses, and starts the following ones for a minute.
run_long_tests() {
  local tests i package name end=$((SECONDS + 60))
  mapfile -t tests < <(long_tests)
  for ((i = 0; i < ${#tests[@]} && SECONDS < end; i++)); do
    read -r package name <<<"${tests[(pick + i) % ${#tests[@]}]}"
    echo "long test $(((pick + i) % ${#tests[@]} + 1)) of ${#tests[@]}, chosen by commit $commit: $package $name"
    report=(-want "$name")
    gotest "$root/$package" -run "^\\Q${name//\//\\E$/^\\Q}\\E\$"
  done
}

# TestSickNode judges how long clients pause, so it runs alone. .ci/run has one fixed schedule, with a fault of each
# family. .ci/full has every kind, with the victims that the commit's hash chooses.
part_faults() {
  local flags=(-seeds 1 -faults kill-all,stop,drop,reject-kafka-in,full,freeze,wipe,damage-segment)
  if $full; then flags=(-seeds "$pick" -faults all); fi
  install_packages nftables iproute2 e2fsprogs util-linux mount
  cd internal/interop || exit
  report=(-want TestSickNode -show ' s  ')
  gotest ./sicknode -run '^TestSickNode$' "${flags[@]}"
  if $full; then
    report=(-want TestStatefulSet)
    gotest ./sicknode -run '^TestStatefulSet$'
  fi
}

part_bench() {
  install_packages "${counterparts[@]}"
  cd internal/bench || exit
  lint_nested
  gotest -short="$(by_depth true false)" ./...
}
