package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/vivarium-go/vivarium/internal/testtools/launch"
)

// process is a server that a subject has started.
type process struct {
	cmd    *exec.Cmd
	output string // the file that it prints to
	ended  chan struct{}
}

// processes are the servers of one cluster, and the directory of their files.
type processes struct {
	dir    string
	remove func() error
	all    []*process
}

// build builds a command of this module, once in a run, and returns its path.
func (e *Env) build(ctx context.Context, name string) (string, error) {
	program := filepath.Join(e.Dir, name)
	if _, err := os.Stat(program); err == nil {
		return program, nil
	}
	build := exec.CommandContext(ctx, "go", "build", "-o", program, "github.com/vivarium-go/vivarium/internal/bench/cmd/"+name)
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building %s: %w: %s", name, err, out)
	}
	return program, nil
}

func newProcesses(env *Env) (*processes, error) {
	dir, remove, err := env.TempDir()
	return &processes{dir: dir, remove: remove}, err
}

func (ps *processes) start(name string, args ...string) (*process, error) {
	return ps.run(exec.Command(name, args...))
}

func (ps *processes) run(cmd *exec.Cmd) (*process, error) {
	p := &process{cmd: cmd, output: filepath.Join(ps.dir, fmt.Sprint("output-", len(ps.all))), ended: make(chan struct{})}
	child, err := launch.Start(p.output, cmd)
	if err != nil {
		return nil, err
	}
	adopt(p.cmd.Process.Pid)
	ps.all = append(ps.all, p)
	go func() {
		defer close(p.ended)
		<-child.Exited
		disown(p.cmd.Process.Pid)
	}()
	return p, nil
}

func (ps *processes) kill() {
	for _, p := range ps.all {
		_ = p.cmd.Process.Kill() // it may have ended
	}
}

// Close kills the servers and removes their files.
func (ps *processes) Close() error {
	ps.kill()
	for _, p := range ps.all {
		<-p.ended
	}
	return ps.remove()
}

// awaitOutput waits until the process has printed a match of the pattern, and returns its first group.
func (p *process) awaitOutput(ctx context.Context, pattern string) (string, error) {
	want := regexp.MustCompile(pattern)
	for {
		var over error
		select {
		case <-p.ended:
			over = errors.New("it has ended")
		case <-ctx.Done():
			over = ctx.Err()
		case <-time.After(10 * time.Millisecond):
		}
		out, err := os.ReadFile(p.output)
		if m := want.FindSubmatch(out); m != nil {
			return string(m[1]), nil
		}
		if err = errors.Join(over, err); err != nil {
			return "", fmt.Errorf("%s: %w: %s", p.cmd.Path, err, out[max(0, len(out)-1000):])
		}
	}
}

// processorTime is the user and system time of all threads that the process has had.
func (p *process) processorTime() (time.Duration, error) { return processorTimeOf(p.cmd.Process.Pid) }

func processorTimeOf(pid int) (time.Duration, error) {
	var ts unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|2), &ts) // the clock that clock_getcpuclockid(3) returns
	return time.Duration(ts.Nano()), err
}

// residentMB is the process's resident set, in millions of bytes.
func (p *process) residentMB() (float64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(status), "VmRSS:")
	var kib float64
	_, err = fmt.Sscan(rest, &kib)
	return kib * 1024 / 1e6, err
}
