package faults

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/zk"
)

var killTimes = flag.Int("kills", 0, "how many times TestKill9 kills; 0: 300, or 40 with -short")

// The environment that makes this test binary one server: its zoo.cfg.
const killChild = "VIVARIUM_INTEROP_ZOO_CFG"

func TestMain(m *testing.M) {
	flag.Parse()
	if file := os.Getenv(killChild); file != "" {
		if err := serveZooCfg(file); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// serveZooCfg is a process with one server, until its standard input ends.
func serveZooCfg(file string) error {
	fc, err := zk.LoadConfig(file)
	if err != nil {
		return err
	}
	cfg, err := fc.ServerConfig()
	if err != nil {
		return err
	}
	_, err = os.Stat(file + ".started")
	cfg.Bootstrap = errors.Is(err, os.ErrNotExist)
	ctx := context.Background()
	s, err := zk.StartServer(ctx, cfg)
	if err != nil {
		return err
	}
	go func() {
		if s.Ready(ctx) == nil && os.WriteFile(file+".started", nil, 0o600) == nil {
			fmt.Println("ready")
		}
	}()
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		fmt.Println(runtime.NumGoroutine())
	}
	return s.Close()
}

// killServer is a process with one server on a real disk.
type killServer struct {
	file, addr string
	cmd        *exec.Cmd
	in         io.Writer   // a line asks for the number of goroutines
	lines      chan string // what it prints after ready
	ready      chan struct{}
	exited     chan struct{}
	errs       *strings.Builder
}

func startKillServers(t testing.TB, n int) []*killServer {
	t.Helper()
	ports := harness.FreePorts(t, 3*n)
	var members strings.Builder
	for i := range n {
		fmt.Fprintf(&members, "server.%d=127.0.0.1:%d:%d\n", i+1, ports[3*i], ports[3*i+1])
	}
	servers := make([]*killServer, n)
	for i := range n {
		dir := t.TempDir()
		s := &killServer{file: filepath.Join(dir, "zoo.cfg"), addr: fmt.Sprintf("127.0.0.1:%d", ports[3*i+2])}
		cfg := fmt.Sprintf("tickTime=100\ninitLimit=50\nsyncLimit=20\nsnapCount=500\ndataDir=%s\nclientPort=%d\nclientPortAddress=127.0.0.1\nmaxSessionTimeout=60000\n%s",
			dir, ports[3*i+2], members.String())
		require.NoError(t, os.WriteFile(s.file, []byte(cfg), 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "myid"), fmt.Appendf(nil, "%d\n", i+1), 0o600))
		servers[i] = s
		s.start(t)
		t.Cleanup(s.kill)
	}
	for _, s := range servers {
		s.await(t)
	}
	return servers
}

func (s *killServer) start(t testing.TB) {
	self, err := os.Executable()
	require.NoError(t, err)
	s.cmd = exec.Command(self)
	s.cmd.Env = append(os.Environ(), killChild+"="+s.file)
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	s.errs = &strings.Builder{}
	s.cmd.Stderr = s.errs
	s.in, err = s.cmd.StdinPipe() // open as long as this process lives
	require.NoError(t, err)
	out, err := s.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, s.cmd.Start())
	ready, exited, lines, cmd := make(chan struct{}), make(chan struct{}), make(chan string, 1), s.cmd
	s.ready, s.exited, s.lines = ready, exited, lines
	go func() {
		defer close(exited)
		for in := bufio.NewScanner(out); in.Scan(); {
			if in.Text() == "ready" {
				close(ready)
			} else {
				lines <- in.Text()
			}
		}
		cmd.Wait()
	}()
}

func (s *killServer) await(t testing.TB) {
	t.Helper()
	select {
	case <-s.ready:
	case <-s.exited:
		t.Fatalf("the server of %s ended: %s", s.file, s.errs)
	case <-time.After(60 * time.Second):
		t.Fatalf("the server of %s is not ready", s.file)
	}
}

// kill is kill -9.
func (s *killServer) kill() {
	s.cmd.Process.Kill()
	<-s.exited
}

const (
	killsARound = 100 // then the history is checked, and another ensemble begins
	killClients = 4
	killSession = 2 * time.Second
)

// TestKill9 kills processes of ensembles on a real disk, one at a time and all at
// once, under load: what was acknowledged is there afterwards, on every server, and
// all that clients heard meanwhile is right (P4-P9). As many ensembles run at a
// time as -parallel says.
func TestKill9(t *testing.T) {
	kills := *killTimes
	if kills == 0 {
		kills = 300
		if testing.Short() {
			kills = 40
		}
	}
	var mu sync.Mutex
	sum, size := map[string]int{}, min(killsARound, (kills+1)/2)
	t.Run("round", func(t *testing.T) {
		for seed := sim.Seeds(t, "1", "1")[0]; kills > 0; seed++ {
			n := min(kills, size)
			kills -= n
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				t.Parallel()
				counts := killRound(t, seed, n)
				mu.Lock()
				defer mu.Unlock()
				for what, n := range counts {
					sum[what] += n
				}
			})
		}
	})
	t.Logf("%v", sum)
	for _, kind := range append(histKinds[:], "unknown") {
		require.Positive(t, sum[kind], "no %s", kind)
	}
}

// killRound is the life of one ensemble.
func killRound(t *testing.T, seed uint64, kills int) map[string]int {
	servers := startKillServers(t, 3)
	addrs := []string{servers[0].addr, servers[1].addr, servers[2].addr}
	connect := func(cfg zk.ClientConfig) *zk.Client {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cl, err := zk.Connect(ctx, cfg)
		require.NoError(t, err)
		t.Cleanup(func() { cl.Close() })
		return cl
	}
	log := newHistLog(t, connect(zk.ClientConfig{Servers: addrs}))
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for i := range killClients {
		rng := rand.New(rand.NewPCG(seed, uint64(i)))
		wg.Go(func() {
			log.lives(stop, rng, func() zk.ClientConfig { return zk.ClientConfig{Servers: addrs, SessionTimeout: killSession} }, func() {})
		})
	}
	rng := rand.New(rand.NewPCG(seed, 9))
	all := 0
	for range kills {
		before := log.written()
		harness.WaitFor(t, "writes after a kill", func() bool { return log.written() > before+20 || t.Failed() })
		victims := servers
		if rng.IntN(5) > 0 {
			at := rng.IntN(len(servers))
			victims = servers[at : at+1]
		} else {
			all++
		}
		for _, s := range victims {
			s.kill()
		}
		for _, s := range victims {
			s.start(t)
		}
		for _, s := range victims {
			s.await(t)
		}
	}
	close(stop)
	wg.Wait()
	for _, addr := range addrs {
		log.settle(connect(zk.ClientConfig{Servers: []string{addr}, ReplyBytesMax: 64 << 20}), time.Minute)
	}
	for _, wrong := range checkHistory(log.ops, false) {
		t.Error(wrong)
	}
	counts := log.counts()
	counts["kills"], counts["of all at once"] = kills, all
	return counts
}
