package harness

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Program is a process that prints a line ready… when it serves, and that SIGTERM
// ends cleanly.
type Program struct {
	Cmd    *exec.Cmd
	log    string // the file that its standard error is appended to
	ready  chan struct{}
	Line   string // that line, when ready is closed
	exited chan struct{}
}

// ProgramPatience is how long a Program may take to start or to stop.
const ProgramPatience = time.Minute

// StartProgram starts one, which ends with the test at the latest.
func StartProgram(t *testing.T, log, path string, args ...string) *Program {
	t.Helper()
	p := &Program{Cmd: exec.Command(path, args...), log: log, ready: make(chan struct{}), exited: make(chan struct{})}
	errs, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(t, err)
	defer errs.Close()
	p.Cmd.Stderr = errs
	p.Cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := p.Cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, p.Cmd.Start())
	go func() {
		defer close(p.exited)
		for in, said := bufio.NewScanner(out), false; in.Scan(); {
			if !said && strings.HasPrefix(in.Text(), "ready") {
				said, p.Line = true, in.Text()
				close(p.ready)
			}
		}
		p.Cmd.Wait()
	}()
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("%s %v:\n%s", path, args, p.Said())
		}
	})
	return p
}

// Said is the end of its log.
func (p *Program) Said() string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-3000):])
}

// Serves waits until it is ready, and returns false if it ends instead.
func (p *Program) Serves(t *testing.T) bool {
	t.Helper()
	select {
	case <-p.ready:
		return true
	case <-p.exited:
		return false
	case <-time.After(ProgramPatience):
		t.Fatalf("not ready after %v: %s", ProgramPatience, p.Said())
		return false
	}
}

// Stop is what an operator does: SIGTERM, and it ends without an error.
func (p *Program) Stop(t *testing.T) {
	t.Helper()
	require.NoError(t, p.Cmd.Process.Signal(syscall.SIGTERM))
	select {
	case <-p.exited:
	case <-time.After(ProgramPatience):
		t.Fatalf("runs %v after SIGTERM: %s", ProgramPatience, p.Said())
	}
	require.Zero(t, p.Cmd.ProcessState.ExitCode(), p.Said())
}

// Kill is kill -9.
func (p *Program) Kill() {
	p.Cmd.Process.Kill()
	<-p.exited
}

// Command is exec.Command with a working directory.
func Command(dir, name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	return cmd
}

// RunToDone runs a program that prints done when all its flows went well.
func RunToDone(t testing.TB, name string, args ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.True(t, strings.HasSuffix(string(out), "done\n"), "%s", out)
}
