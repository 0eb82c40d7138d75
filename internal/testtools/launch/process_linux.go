package launch

import (
	"os"
	"os/exec"
	"syscall"
)

// Process is a server that runs as a child of this process.
type Process struct {
	*os.Process
	// Exited is closed when the process has exited.
	Exited <-chan struct{}
}

// Start starts a command whose output is appended to the file log. The kernel kills it if this process exits first.
func Start(log string, cmd *exec.Cmd) (*Process, error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer out.Close()

	cmd.Stdout = out
	cmd.Stderr = out
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // a server that is killed reports an error
	}()
	return &Process{Process: cmd.Process, Exited: exited}, nil
}

// Kill sends SIGKILL, and returns when the process has exited.
func (p *Process) Kill() {
	_ = p.Process.Kill() // it may have exited
	<-p.Exited
}
