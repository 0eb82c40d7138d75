//go:build integration && unix

package daemon_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testport"
)

// need skips a test without the programs that it runs.
func need(t *testing.T, programs ...string) {
	for _, p := range programs {
		if _, err := exec.LookPath(p); err != nil {
			t.Skip(err)
		}
	}
}

// The units are ones that systemd accepts.
func TestUnit(t *testing.T) { checkUnit(t, "vivarium.service", "zk") }

func TestBrokerUnit(t *testing.T) { checkUnit(t, "vivarium-broker.service", "broker") }

func TestNodeUnit(t *testing.T) { checkUnit(t, "vivarium-node.service", "node") }

func checkUnit(t *testing.T, name, verb string) {
	need(t, "systemd-analyze")
	exe, err := os.Executable()
	require.NoError(t, err)
	text, err := os.ReadFile("../../../examples/vivarium/service/" + name)
	require.NoError(t, err)
	require.Contains(t, string(text), "ExecStart=/usr/local/bin/vivarium "+verb+" ")
	verify := func(text string) string {
		unit := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(unit, []byte(strings.Replace(text, "/usr/local/bin/vivarium", exe, 1)), 0o600))
		out, err := exec.CommandContext(t.Context(), "systemd-analyze", "verify", "--man=no", unit).CombinedOutput()
		if err != nil {
			return err.Error() + ": " + string(out)
		}
		return string(out)
	}
	require.NotContains(t, verify(string(text)), name)
	require.Contains(t, verify(strings.Replace(string(text), "WatchdogSec=", "WatchdogSeconds=", 1)), name)
}

// The node's ExecStart line runs, and the process does what the unit's other lines expect of it.
func TestNodeUnitRuns(t *testing.T) {
	text, err := os.ReadFile("../../../examples/vivarium/service/vivarium-node.service")
	require.NoError(t, err)
	value := func(key string) string {
		return string(regexp.MustCompile(`(?m)^` + key + `=(.*)$`).FindSubmatch(text)[1])
	}
	state := t.TempDir()
	start := func(flags string) *process {
		line := strings.NewReplacer("/var/lib/"+value("StateDirectory"), state, "$NODE_FLAGS", flags).Replace(value("ExecStart"))
		return startProcess(t, strings.Fields(line)[1:]...)
	}
	manager, ports := serviceManager(t, filepath.Join(t.TempDir(), "notify")), testport.Free(t, 3)
	t.Setenv("WATCHDOG_USEC", "200000")
	p := start(fmt.Sprintf("-id 1 -hosts 127.0.0.1:%d:%d:%d", ports[0], ports[1], ports[2]))
	hearUntil(t, manager, "READY=1")
	hearUntil(t, manager, "WATCHDOG=1")
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	hearUntil(t, manager, "STOPPING=1")
	require.NoError(t, p.cmd.Wait())
	require.DirExists(t, filepath.Join(state, "mq-1"))

	p = start("")
	require.Error(t, p.cmd.Wait())
	require.Equal(t, value("RestartPreventExitStatus"), strconv.Itoa(p.cmd.ProcessState.ExitCode()))
}

// initScript runs the init script with one configuration file.
type initScript struct {
	t    *testing.T
	path string
	env  []string
	pid  string // its pidfile
}

func (s *initScript) run(verb string) (code int, says string) {
	cmd := exec.CommandContext(context.WithoutCancel(s.t.Context()), "sh", s.path, verb)
	cmd.Env = s.env
	out, err := cmd.CombinedOutput()
	if err != nil {
		require.IsType(s.t, new(exec.ExitError), err)
	}
	return cmd.ProcessState.ExitCode(), string(out)
}

func (s *initScript) expect(verb string, code int, says string) {
	got, text := s.run(verb)
	require.Equal(s.t, code, got, "%s: %s", verb, text)
	require.Regexp(s.t, says, text, verb)
}

func (s *initScript) process() int {
	text, err := os.ReadFile(s.pid)
	require.NoError(s.t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	require.NoError(s.t, err)
	return pid
}

func newInitScript(t *testing.T) (s *initScript, config string) {
	need(t, "sh", "ps")
	exe, err := os.Executable()
	require.NoError(t, err)
	dir := t.TempDir()
	config = filepath.Join(dir, "zoo.cfg")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, "dataDir=%s\nclientPort=0\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n", dir), 0o600))
	s = &initScript{t: t, path: "../../../examples/vivarium/service/vivarium.init", pid: filepath.Join(dir, "pid")}
	s.env = append(os.Environ(), asVivarium+"=1", "VIVARIUM="+exe, "CONFIG="+config, "RUN_AS=", "PIDFILE="+s.pid, "LOG="+filepath.Join(dir, "log"), "START_SECONDS=60")
	t.Cleanup(func() { s.run("stop") })
	return s, config
}

func TestInitScript(t *testing.T) {
	t.Parallel()
	s, config := newInitScript(t)
	expect := s.expect
	expect("status", 3, "does not run")
	expect("stop", 0, "does not run")
	expect("start", 0, `^ready zookeeper=127\.0\.0\.1:\d+\n$`)
	first := s.process()
	expect("start", 0, fmt.Sprintf("runs already, as process %d\n", first))
	expect("status", 0, fmt.Sprintf("runs as process %d\n", first))
	expect("restart", 0, `^vivarium has stopped\nready zookeeper=127\.0\.0\.1:\d+\n$`)
	require.NotEqual(t, first, s.process())
	p, err := os.FindProcess(s.process())
	require.NoError(t, err)
	require.NoError(t, p.Kill())
	require.Eventually(t, func() bool { code, _ := s.run("status"); return code == 1 }, time.Minute, time.Millisecond)
	expect("start", 0, "^ready ")
	expect("stop", 0, "has stopped")
	expect("status", 3, "does not run")

	// The pid of a process that has ended may have been reused. The script must not kill the new process.
	require.NoError(t, os.WriteFile(s.pid, fmt.Appendln(nil, os.Getpid()), 0o600))
	expect("status", 1, "has died")
	expect("stop", 0, "does not run")
	require.NoFileExists(t, s.pid)

	require.NoError(t, os.WriteFile(config, []byte("tickTime=fast\n"), 0o600))
	expect("start", 1, `^vivarium did not start: .*"fast" is not a whole number`)
	expect("status", 3, "does not run")
	expect("reload", 2, "usage: ")
}

func TestBrokerInitScript(t *testing.T) {
	t.Parallel()
	config, link := brokerFile(t, ""), filepath.Join(t.TempDir(), "vivarium-broker")
	s, _ := newInitScript(t)
	script, err := filepath.Abs(s.path)
	require.NoError(t, err)
	require.NoError(t, os.Symlink(script, link))
	s.path, s.env = link, append(s.env, "CONFIG="+config)
	s.expect("start", 0, `^ready kafka=localhost:\d+\n$`)
	s.expect("status", 0, "^vivarium-broker runs as process")
	s.expect("restart", 0, `^vivarium-broker has stopped\nready kafka=`)
	s.expect("stop", 0, "has stopped")
	s.expect("status", 3, "does not run")
}
