package sicknode

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
)

var (
	flagFaults   = flag.String("faults", "", "`names` or patterns of faults, separated by commas, or all; each runs once unless -duration is set")
	flagDuration = flag.Duration("duration", 0, "how long new faults begin; 0: 100 s, or as -faults says")
	flagVictim   = flag.String("victim", "", "one of "+strings.Join(victims, ", ")+"; empty: the seed chooses for each fault")
	flagHold     = flag.Duration("hold", 12*time.Second, "how long a fault lasts at least; it also lasts until all clients are served")
	flagLogs     = flag.String("logs", "", "a `directory` for the nodes' whole logs, which after a failure end with their goroutines")
)

// scheduleSeed returns the seed that chooses the schedule: the one that -seeds names, or else 1.
func scheduleSeed(t *testing.T) uint64 {
	seeds := sim.Seeds(t, "1", "1")
	require.Len(t, seeds, 1, "-seeds: a schedule has one seed")
	return seeds[0]
}

// ownFlags returns the test's flags as arguments.
func ownFlags() (args []string) {
	for _, name := range []string{"seeds", "faults", "duration", "victim", "hold", "logs"} {
		args = append(args, fmt.Sprintf("-%s=%s", name, flag.Lookup(name).Value))
	}
	return args
}

const (
	// pauseMax is how long a client may pause while one node is sick, and while it returns.
	pauseMax = 15 * time.Second
	// outagePauseMax is how long a client may pause when all nodes are killed and started again.
	outagePauseMax = 30 * time.Second
	// networkHealMax is how long the cluster may take to be whole after the network's return.
	networkHealMax = 15 * time.Second
	// patience bounds every other wait.
	patience = time.Minute

	defaultDuration = 100 * time.Second
)

func TestSickNode(t *testing.T) {
	if testing.Short() {
		t.Skip("takes two minutes")
	}
	families, err := selectFaults(*flagFaults)
	require.NoError(t, err)
	require.True(t, *flagVictim == "" || slices.Contains(victims, *flagVictim), "-victim %q is none of %v", *flagVictim, victims)
	inSandbox(t, families, runFaults)
}

// inSandbox calls test with the families of faults that the machine allows, in namespaces if it offers those.
func inSandbox(t *testing.T, families [][]fault, test func(*run, [][]fault)) {
	begin := func(program, dir string, have privilege) {
		r := newRun(t, program, dir, have)
		defer r.report() // before any cleanup, while the nodes are still as sick as they were
		r.logf("seed %d", scheduleSeed(t))
		test(r, possible(families, have))
	}
	if program := os.Getenv(envProgram); program != "" {
		have, err := strconv.Atoi(os.Getenv(envPrivileges))
		require.NoError(t, err)
		enterSandbox(t, os.Getenv(envDir))
		begin(program, os.Getenv(envDir), privilege(have))
		return
	}
	if deadline, ok := t.Deadline(); ok {
		require.Less(t, *flagDuration, time.Until(deadline), "-duration needs a longer -timeout")
	}
	have := privileges(t)
	if len(possible(families, have)) == 0 {
		t.Skipf("this machine allows none of the faults %s", *flagFaults)
	}
	if program := buildNode(t); have == 0 {
		begin(program, t.TempDir(), have)
	} else {
		runInNamespaces(t, program, have)
	}
}

// privileges returns what the machine offers. Each missing privilege is a subtest that skips.
func privileges(t *testing.T) (have privilege) {
	try := func(p privilege, name, faults string) {
		if err := probe(t, p); err != nil {
			t.Run(name, func(t *testing.T) { t.Skipf("no %s: %v", faults, err) })
		} else {
			have |= p
		}
	}
	try(packetFilter, "network", "dropped and rejected packets")
	try(loopDevices, "disks", "full and frozen disks")
	return have
}

func possible(families [][]fault, have privilege) [][]fault {
	return keepFaults(families, func(f fault) bool { return f.needs&^have == 0 })
}

// run is one execution of a schedule. Its methods belong to the test's goroutine.
type run struct {
	t     *testing.T
	ctx   context.Context // ends with the test
	dir   string
	nodes []*node
	admin *mq.Client
	clock clock
	meter meter
	rand  *rand.Rand // of the current step
	began time.Time
	steps []string // those so far, for the report
}

func newRun(t *testing.T, program, dir string, have privilege) *run {
	r := &run{t: t, ctx: t.Context(), dir: dir, nodes: newNodes(t, program, dir, have), began: time.Now()}
	r.meter.clock = &r.clock
	var ticking sync.WaitGroup
	ticking.Go(func() { r.clock.run(r.ctx) })
	t.Cleanup(ticking.Wait)
	return r
}

func runFaults(r *run, families [][]fault) {
	r.startNodes()
	r.await("the nodes' first start", patience, r.notReady)
	r.admin = r.connect()
	load := startLoad(r)
	r.awaitWhole(patience)

	duration, left := *flagDuration, len(slices.Concat(families...))
	if duration == 0 && *flagFaults == "" {
		duration = defaultDuration
	}
	start := time.Now()
	for s := range schedule(scheduleSeed(r.t), families, *flagVictim) {
		r.spreadLeaders()
		load.register.spreadSessions()
		r.inject(s, load)
		if left--; duration == 0 && left == 0 || duration > 0 && time.Since(start) >= duration {
			break
		}
	}
	load.finish(r)
	r.logf("the test got no processor for %.1f s", (time.Since(r.began) - r.clock.now()).Seconds())
}

// inject takes the cluster through one fault, and judges its service.
func (r *run) inject(s step, load *load) {
	f, limit, healMax := s.fault, pauseMax, patience
	if f.allNodes {
		limit = outagePauseMax
	}
	if f.needs == packetFilter {
		healMax = networkHealMax
	}
	r.awaitService(patience)
	victim, title := r.announce(s)
	if end := f.inject(r, victim); end != nil {
		r.pass(max(f.hold, *flagHold))
		r.awaitService(2 * limit) // more than the limit, to tell slow from stuck
		r.judgePauses(limit)
		end()
	}
	ended := r.clock.now()
	r.awaitWhole(healMax)
	healed := r.clock.now() - ended
	if f.changesFiles {
		load.audit(r) // this also finds damage that nobody has read yet, before another node's is added
	}
	r.awaitService(2 * limit)
	r.judgePauses(limit)
	r.logf("%s: paused %v; whole %.1f s after its end", title, r.meter.pauses(), healed.Seconds())
}

// announce finds a step's victim, and notes the step in the logs and in the meter.
func (r *run) announce(s step) (victim *node, title string) {
	victim, roles := r.resolve(s.victim)
	title = fmt.Sprintf("%s of node %d%s", s.fault.name, victim.id, roles)
	r.steps = append(r.steps, fmt.Sprintf("%4.0f s  %s", time.Since(r.began).Seconds(), title))
	r.logf("%s", title)
	for _, n := range r.nodes {
		n.log.beginFault(title)
	}
	r.rand = rand.New(rand.NewPCG(s.seed, 0))
	r.meter.reset()
	return victim, title
}

func (r *run) judgePauses(limit time.Duration) {
	if long := r.meter.pauses().over(limit); len(long) > 0 {
		r.t.Fatalf("clients paused for more than %v:\n%s", limit, strings.Join(long, "\n"))
	}
}

// resolve returns the node that one of victims means now, and its roles as text.
func (r *run) resolve(victim string) (*node, string) {
	var leader, controller int
	r.await("a leader of the ensemble and a controller", patience, func() string {
		leader = 1 + slices.IndexFunc(r.nodes, func(n *node) bool { return n.mode() == "leader" })
		ctx, cancel := context.WithTimeout(r.ctx, probeTimeout)
		defer cancel()
		info, err := r.admin.Cluster(ctx)
		controller = int(info.Controller)
		return unless(leader > 0 && controller > 0 && err == nil, fmt.Sprint("leader ", leader, ", controller ", controller, ", ", err))
	})
	id := map[string]int{"zk-leader": leader, "controller": controller, "1": 1, "2": 2, "3": 3}[victim]
	return r.nodes[id-1], unless(id != leader, " (zk-leader)") + unless(id != controller, " (controller)")
}

// report tells after a failure what led to it, and saves the logs if asked to.
func (r *run) report() {
	if r.t.Failed() {
		r.t.Logf("the schedule of %s:\n%s", strings.Join(ownFlags(), " "), strings.Join(r.steps, "\n"))
		if long := r.meter.pauses().over(pauseMax); len(long) > 0 {
			r.t.Logf("long pauses:\n%s", strings.Join(long, "\n"))
		}
		for _, n := range r.nodes {
			r.t.Logf("node %d: server: %q, /ready: %s\n%s", n.id, n.mode(), n.get("/ready"), n.log.excerpt())
		}
	}
	if *flagLogs == "" {
		return
	}
	require.NoError(r.t, os.MkdirAll(*flagLogs, 0o755))
	for _, n := range r.nodes {
		if r.t.Failed() && n.process != nil {
			n.signal(syscall.SIGQUIT)
			wait(n.exited, probeTimeout) // a frozen or stopped process does not end
		}
		require.NoError(r.t, os.WriteFile(filepath.Join(*flagLogs, fmt.Sprintf("node%d.log", n.id)), n.log.bytes(), 0o644))
	}
}

func (r *run) logf(format string, args ...any) {
	fmt.Fprintf(r.t.Output(), "%6.1f s  %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, args...))
}

func (r *run) relative(path string) string { return strings.TrimPrefix(path, r.dir+"/") }
