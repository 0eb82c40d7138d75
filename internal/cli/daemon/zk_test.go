//go:build integration && unix

package daemon_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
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

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/zk"
)

// The tests of this package send signals, run shell scripts and write paths into properties files, so they need Unix.
// They run in parallel, unless they change the environment or the working directory, or expect a port to stay closed.

// asVivarium is the environment variable that makes this test binary run as the vivarium command.
const asVivarium = "VIVARIUM_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asVivarium) != "" {
		command.Main()
	}
	os.Exit(m.Run())
}

// process is a running command.
type process struct {
	cmd *exec.Cmd
	out *bufio.Reader
	log *testlog.Buffer
}

func startProcess(t *testing.T, args ...string) *process { return startProcessOn(t, nil, args...) }

// startProcessOn starts a command with a standard input.
func startProcessOn(t *testing.T, in io.Reader, args ...string) *process {
	exe, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), exe, args...)
	cmd.Env, cmd.Stdin = append(os.Environ(), asVivarium+"=1"), in
	return startCommand(t, cmd)
}

func startCommand(t *testing.T, cmd *exec.Cmd) *process {
	p := &process{cmd: cmd, log: new(testlog.Buffer)}
	p.cmd.Stderr = p.log
	out, err := p.cmd.StdoutPipe()
	require.NoError(t, err)
	p.out = bufio.NewReader(out)
	require.NoError(t, p.cmd.Start())
	t.Cleanup(func() {
		_ = p.cmd.Process.Kill()
		_ = p.cmd.Wait()
		if t.Failed() {
			t.Logf("vivarium %s:\n%s", strings.Join(cmd.Args[1:], " "), p.log)
		}
	})
	return p
}

// ready waits for the ready line and returns the addresses in it.
func (p *process) ready(t *testing.T) []string {
	line, err := p.out.ReadString('\n')
	require.NoError(t, err, "log: %s", p.log)
	addrs, ok := strings.CutPrefix(strings.TrimSpace(line), "ready zookeeper=")
	require.True(t, ok, line)
	return strings.Split(addrs, ",")
}

// end sends a signal and returns the exit code, which is -1 if the signal killed the process.
func (p *process) end(t *testing.T, sig syscall.Signal) int {
	require.NoError(t, p.cmd.Process.Signal(sig))
	_, err := io.Copy(io.Discard, p.out)
	require.NoError(t, err)
	_ = p.cmd.Wait()
	return p.cmd.ProcessState.ExitCode()
}

// refused runs a server that must not start, and returns its standard error. If it does start, a timeout stops it.
func refused(t *testing.T, file string) string {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	var out, errs testlog.Buffer
	require.Equal(t, 1, command.Run(ctx, []string{"zk", "-config", file}, &out, &errs), "it runs")
	require.Empty(t, out.String())
	return errs.String()
}

// writeEnsemble writes a zoo.cfg with its data directory for each of n servers.
func writeEnsemble(t *testing.T, n int) (files []string) {
	ports := testport.Free(t, 2*n)
	var members strings.Builder
	for i := range n {
		fmt.Fprintf(&members, "server.%d=127.0.0.1:%d:%d\n", i+1, ports[2*i], ports[2*i+1])
	}
	for i := range n {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "myid"), fmt.Appendf(nil, "%d\n", i+1), 0o600))
		file := filepath.Join(dir, "zoo.cfg")
		text := fmt.Sprintf("tickTime=500\ninitLimit=20\nsyncLimit=10\ndataDir=%s\nclientPort=0\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n%s", dir, &members)
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		files = append(files, file)
	}
	return files
}

// Three processes form an ensemble. Acknowledged writes survive killing all three, and SIGTERM ends each cleanly.
func TestServersOfConfigFiles(t *testing.T) {
	t.Parallel()
	files := writeEnsemble(t, 3)
	var servers []*process
	start := func() (addrs []string) {
		servers = nil
		for _, f := range files {
			servers = append(servers, startProcess(t, "zk", "-config", f))
		}
		for _, p := range servers {
			addrs = append(addrs, p.ready(t)...)
		}
		return addrs
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	c, err := zk.Connect(ctx, zk.ClientConfig{Servers: start()})
	require.NoError(t, err)
	_, err = c.Create(ctx, "/kept", []byte("one"), zk.Persistent)
	require.NoError(t, err)
	_, err = c.Set(ctx, "/kept", []byte("two"), 0)
	require.NoError(t, err)
	require.NoError(t, c.Close())
	for _, p := range servers {
		require.Equal(t, -1, p.end(t, syscall.SIGKILL))
	}

	addrs := start()
	c, err = zk.Connect(ctx, zk.ClientConfig{Servers: addrs})
	require.NoError(t, err)
	data, stat, err := c.Get(ctx, "/kept")
	require.NoError(t, err)
	require.Equal(t, "two", string(data))
	require.EqualValues(t, 1, stat.Version)
	require.NoError(t, c.Close())

	modes := make(map[string]int)
	for _, a := range addrs {
		var out bytes.Buffer
		require.Zero(t, command.Run(ctx, []string{"status", "-server", a}, &out, io.Discard))
		lines := strings.Split(out.String(), "\n")
		require.Regexp(t, `^Client port found: \d+\. Client address: 127\.0\.0\.1\. Client SSL: false\.$`, lines[0])
		modes[lines[1]]++
	}
	require.Equal(t, map[string]int{"Mode: leader": 1, "Mode: follower": 2}, modes)
	for _, p := range servers {
		require.Zero(t, p.end(t, syscall.SIGTERM), p.log)
		require.Contains(t, p.log.String(), "stopping")
	}
}

// A standalone server needs no initialize file, and removes one that exists.
func TestServerAlone(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "zoo.cfg")
	require.NoError(t, os.WriteFile(file, []byte("dataDir="+dir+"\nclientPort=0\nclientPortAddress=127.0.0.1\nadmin.serverPort=0\n"+
		"metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\nmetricsProvider.httpHost=127.0.0.1\nmetricsProvider.httpPort="+
		strconv.Itoa(testport.Free(t, 1)[0])+"\n"), 0o600))
	mark := filepath.Join(dir, "initialize")
	require.NoError(t, os.WriteFile(mark, nil, 0o600))
	p := startProcess(t, "zk", "-config", file)
	addrs := p.ready(t)
	require.NoFileExists(t, mark)
	for what, want := range map[string]string{"AdminServer": `"error" : null`, "metrics": "\n# TYPE znode_count gauge\n"} {
		var m []string
		require.Eventually(t, func() bool { // the log comes by another pipe than the ready line
			m = regexp.MustCompile(`what=` + what + ` address=(\S+)\n`).FindStringSubmatch(p.log.String())
			return m != nil
		}, time.Minute, time.Millisecond)
		res, err := http.Get("http://" + m[1] + map[string]string{"AdminServer": "/commands/ruok", "metrics": "/metrics"}[what])
		require.NoError(t, err)
		b, err := io.ReadAll(res.Body)
		require.NoError(t, err)
		require.NoError(t, res.Body.Close())
		require.Contains(t, string(b), want, what)
		if what == "AdminServer" {
			res.Request.Host = "rebound.test"
			res, err = http.DefaultClient.Do(res.Request)
			require.NoError(t, err)
			require.NoError(t, res.Body.Close())
			require.Equal(t, http.StatusForbidden, res.StatusCode)
		}
	}
	var out bytes.Buffer
	require.Zero(t, command.Run(t.Context(), []string{"status", "-server", addrs[0]}, &out, io.Discard))
	require.Contains(t, out.String(), "Mode: standalone\n")
	require.Zero(t, p.end(t, syscall.SIGTERM), p.log)
	out.Reset()
	require.Equal(t, 1, command.Run(t.Context(), []string{"status", "-server", addrs[0]}, &out, io.Discard))
	require.Contains(t, out.String(), "probably not running")
}

// A taken AdminServer port is fatal to a standalone server, but not to a member of an ensemble. A new member is not
// advised to bootstrap another ensemble.
func TestAdminPortTaken(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	_, port, err := net.SplitHostPort(l.Addr().String())
	require.NoError(t, err)
	admin := "admin.serverPort=" + port + "\n"

	dir := t.TempDir()
	alone := filepath.Join(dir, "zoo.cfg")
	require.NoError(t, os.WriteFile(alone, []byte("dataDir="+dir+"\nclientPort=0\nclientPortAddress=127.0.0.1\n"+admin), 0o600))
	require.Contains(t, refused(t, alone), "vivarium: AdminServer: listen tcp 127.0.0.1:"+port)

	member := writeEnsemble(t, 3)[0]
	text, err := os.ReadFile(member)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(member, []byte(strings.Replace(string(text), "admin.enableServer=false\n", admin, 1)), 0o600))
	p := startProcess(t, "zk", "-config", member)
	require.Eventually(t, func() bool { return strings.Contains(p.log.String(), `msg="not served" what=AdminServer`) }, time.Minute, time.Millisecond)
	require.Eventually(t, func() bool {
		return strings.Contains(p.log.String(), "must run and have this server in its configuration")
	}, time.Minute, time.Millisecond)
	require.Zero(t, p.end(t, syscall.SIGTERM), p.log)
}

func TestWrongConfig(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "zoo.cfg")
	require.NoError(t, os.WriteFile(file, []byte("dataDir=/nowhere\ntickTime=fast\n"), 0o600))
	var errs bytes.Buffer
	require.Equal(t, 1, command.Run(t.Context(), []string{"zk", "-config", file}, io.Discard, &errs))
	require.Contains(t, errs.String(), file+`:2: tickTime: "fast" is not a whole number`)
	errs.Reset()
	require.Equal(t, 1, command.Run(t.Context(), []string{"up", "-zk-config", file}, io.Discard, &errs))
	require.Contains(t, errs.String(), "tickTime")
}
