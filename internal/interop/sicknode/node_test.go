package sicknode

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

type ports struct{ kafka, zookeeper, quorum, metrics, mqtt, amqp, stomp int }

// node is one member of the cluster. Only the test's goroutine starts and ends its process.
type node struct {
	id        int
	host      string
	ports     ports
	netns     string // the file of its network namespace; empty: the test's own
	volume    string // holds its data directory
	clockFile string // see envClock
	argv      []string
	log       nodeLog
	unpacked  bool // its journal was damaged at some time

	process *os.Process   // nil while the test wants it down
	exited  chan struct{} // closed when process has ended
}

// newNodes prepares three nodes in dir, with what the machine offers.
func newNodes(t *testing.T, program, dir string, have privilege) []*node {
	var nodes []*node
	for id := 1; id <= 3; id++ {
		free := harness.FreePorts(t, 7)
		n := &node{id: id, host: "127.0.0.1", ports: ports{free[0], free[1], free[2], free[3], free[4], free[5], free[6]}}
		n.volume = filepath.Join(dir, fmt.Sprint("volume", id))
		n.clockFile = filepath.Join(dir, fmt.Sprint("clock", id))
		require.NoError(t, os.Mkdir(n.volume, 0o700))
		nodes = append(nodes, n)
	}
	t.Cleanup(func() { killAll(nodes) }) // runs after the volumes have been thawed
	if have&packetFilter != 0 {
		attachNetwork(t, dir, nodes)
	}
	if have&loopDevices != 0 {
		attachDisks(t, nodes)
	}
	var hosts []string
	for _, n := range nodes {
		hosts = append(hosts, fmt.Sprintf("%s:%d:%d", n.address(n.ports.kafka), n.ports.zookeeper, n.ports.quorum))
	}
	for _, n := range nodes {
		n.argv = []string{
			program, "node", "-id", fmt.Sprint(n.id), "-hosts", strings.Join(hosts, ","),
			"-data", n.data(), "-metrics", n.address(n.ports.metrics), "-override", "log.pack.min.replicas=200",
		}
		if n.netns != "" {
			n.argv = append(append([]string{"nsenter", "--net=" + n.netns}, n.argv...), "-allow-insecure")
		}
	}
	return nodes
}

func (n *node) address(port int) string { return fmt.Sprint(n.host, ":", port) }
func (n *node) data() string            { return filepath.Join(n.volume, "data") }

func (n *node) start(t *testing.T) {
	cmd := exec.Command(n.argv[0], n.argv[1:]...)
	cmd.Env = append(os.Environ(), envClock+"="+n.clockFile)
	cmd.Stdout, cmd.Stderr = &n.log, &n.log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(t, cmd.Start())
	exited := make(chan struct{})
	n.process, n.exited = cmd.Process, exited
	go func() {
		defer close(exited)
		fmt.Fprintf(&n.log, "the process has ended: %v\n", cmd.Wait())
	}()
}

// signal ignores a process that has ended: died reports it.
func (n *node) signal(s syscall.Signal) {
	if n.process != nil {
		_ = n.process.Signal(s)
	}
}

func (n *node) kill() { killAll([]*node{n}) }

// killAll kills the nodes at the same moment, and waits for their ends.
func killAll(nodes []*node) {
	for _, n := range nodes {
		n.signal(syscall.SIGKILL)
	}
	for _, n := range nodes {
		if n.process != nil {
			<-n.exited
			n.process = nil
		}
	}
}

// died reports whether the process has ended although the test did not kill it.
func (n *node) died() bool {
	select {
	case <-n.exited:
		return n.process != nil
	default:
		return false
	}
}

// stopped reports whether SIGSTOP has reached every thread of the process.
func (n *node) stopped() bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", n.process.Pid))
	for _, path := range threads {
		if stat, err := os.ReadFile(path); err == nil && !bytes.Contains(stat, []byte(") T ")) {
			return false
		}
	}
	return true
}

const probeTimeout = 2 * time.Second

var probeClient = http.Client{Timeout: probeTimeout, Transport: &http.Transport{DisableKeepAlives: true}}

// get returns the body of a page at the node's metrics port, or the error's text.
func (n *node) get(path string) string {
	response, err := probeClient.Get("http://" + n.address(n.ports.metrics) + path)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err.Error()
	}
	return strings.TrimSpace(string(body))
}

// mode returns the role of the node's ZooKeeper server, such as "leader". It is empty if the server does not serve.
func (n *node) mode() string {
	conn, err := net.DialTimeout("tcp", n.address(n.ports.zookeeper), probeTimeout)
	if err != nil {
		return ""
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(probeTimeout))
	_, _ = conn.Write([]byte("srvr")) // after any error the response is empty
	response, _ := io.ReadAll(conn)
	_, rest, _ := strings.Cut(string(response), "Mode: ")
	mode, _, _ := strings.Cut(rest, "\n")
	return mode
}

// nodeLog collects in memory what a node's processes print, so that no disk fault blocks it.
type nodeLog struct {
	mu   sync.Mutex
	text []byte
	mark int // where the current fault began
}

func (l *nodeLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, b...)
	return len(b), nil
}

// beginFault notes the fault in the log, and makes excerpt start there.
func (l *nodeLog) beginFault(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mark = len(l.text)
	l.text = fmt.Appendf(l.text, "%s ==== %s\n", time.Now().UTC().Format("time=2006-01-02T15:04:05.000Z"), name)
}

func (l *nodeLog) bytes() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bytes.Clone(l.text)
}

// excerpt returns the first and the last lines since the current fault began, without those of routine compactions.
func (l *nodeLog) excerpt() string {
	const half = 30
	l.mu.Lock()
	defer l.mu.Unlock()
	lines := strings.SplitAfter(string(l.text[l.mark:]), "\n")
	lines = slices.DeleteFunc(lines, func(line string) bool { return strings.Contains(line, "level=INFO msg=compacted") })
	if len(lines) <= 2*half {
		return strings.Join(lines, "")
	}
	return fmt.Sprintf("%s[%d lines]\n%s", strings.Join(lines[:half], ""), len(lines)-2*half, strings.Join(lines[len(lines)-half:], ""))
}
