//go:build integration

package zkcli

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/term"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/zk"
)

// nobody is an address that nothing listens at.
const nobody = "127.0.0.1:1"

// The shell greets and exits as zkCli 3.8 does: it prints the Closed event after quit, but not after a single command.
func TestCLIBeginsAndEndsAsThere(t *testing.T) {
	addr := startAlone(t)
	const connected, closed = "\nWATCHER::\n\nWatchedEvent state:SyncConnected type:None path:null zxid: -1\n", "\nWATCHER::\n\nWatchedEvent state:Closed type:None path:null zxid: -1\n"
	for _, c := range []struct {
		args      []string
		in, out   string
		exitsWith error
	}{
		{args: []string{"ls", "/"}, out: connected + "[zookeeper]\n"},
		{in: "ls /", out: "Welcome to ZooKeeper!\n" + connected + "[zookeeper]\n"},
		{in: "get /no\nquit\nls /", out: "Welcome to ZooKeeper!\n" + connected + closed, exitsWith: errCommand},
		{in: "ls /\ndance", out: "Welcome to ZooKeeper!\n" + connected + "[zookeeper]\n", exitsWith: errUnknown},
	} {
		var out, errs testlog.Buffer
		err := runCLI(t.Context(), append([]string{"-server", addr, "-timeout", "60000", "-waitforconnection"}, c.args...), strings.NewReader(c.in), &out, &errs)
		require.ErrorIs(t, err, c.exitsWith, c.in)
		require.Equal(t, "Connecting to "+addr+"\n"+c.out, out.String())
	}
}

// A command finds out soon that no server is there, without a timeout.
func TestCLIWithoutServer(t *testing.T) {
	for _, c := range []struct {
		args []string
		in   string
	}{
		{args: []string{"-timeout", "1h", "ls", "/"}},
		{args: []string{"-timeout", "1h"}, in: "ls /"},
	} {
		var out, errs testlog.Buffer
		require.ErrorIs(t, runCLI(t.Context(), append([]string{"-server", nobody}, c.args...), strings.NewReader(c.in), &out, &errs), errCommand)
		require.Equal(t, "KeeperErrorCode = ConnectionLoss for /\n", errs.String())
	}
}

// After the server has gone away, the next command fails with ConnectionLoss.
func TestCLIServerGoesAway(t *testing.T) {
	start := func(address string) *zk.Server {
		s, err := zk.StartServer(t.Context(), zk.Config{ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "127.0.0.1:0"}}, Clients: []zk.Endpoint{{Address: address}}, Bootstrap: true})
		require.NoError(t, err)
		require.NoError(t, s.Ready(t.Context()))
		return s
	}
	s := start("127.0.0.1:0")
	var out, errs testlog.Buffer
	sh := &shell{ctx: t.Context(), stdout: &lineWriter{w: &out}, stderr: &lineWriter{w: &errs}, timeout: time.Hour}
	defer sh.close()
	require.NoError(t, sh.connect(s.Addrs()[0].String()))
	require.NoError(t, sh.runLine("ls /"))
	require.NoError(t, s.Close())
	require.ErrorIs(t, sh.runLine("ls /"), errCommand)
	require.Equal(t, "KeeperErrorCode = ConnectionLoss for /\n", errs.String())
}

// In a terminal only a command that needs a server waits for one, and Ctrl-C ends that command, not the shell.
func TestCLITerminalInterrupt(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	in, hand := io.Pipe()
	screen := new(testlog.Buffer)
	typed := newKeys(ctx, in)
	sh := &shell{ctx: ctx, stdout: &lineWriter{}, stderr: &lineWriter{}, server: silent.Addr().String(), timeout: time.Hour, setInterruptHandler: typed.setInterrupt}
	ended := make(chan error, 1)
	go func() {
		defer close(ended)
		defer sh.close()
		ended <- sh.promptLoop(term.NewTerminal(struct {
			io.Reader
			io.Writer
		}{typed, screen}, ""))
	}()
	shows := func(text string) {
		require.Eventually(t, func() bool { return strings.Contains(screen.String(), text) }, time.Minute, time.Millisecond, "%s", screen)
	}
	press := func(keys string) {
		_, err := io.WriteString(hand, keys)
		require.NoError(t, err)
	}
	shows("(CONNECTING) 0] ")
	press("history\r")
	shows("0 - history\r\n")
	press("ls /\r")
	require.Eventually(t, func() bool {
		typed.mu.Lock()
		defer typed.mu.Unlock()
		return typed.interrupt != nil
	}, time.Minute, time.Millisecond)
	press("get /what is typed meanwhile\x03")
	shows("interrupted; a change")
	shows("(CONNECTING) 2] ")
	press("version\r")
	shows("CLI version")
	stop()
	require.ErrorIs(t, <-ended, errCommand)
	<-ended // closed, and so is the session
	require.NotContains(t, screen.String(), "meanwhile")
	require.NotContains(t, screen.String(), "WATCHER")
}

func TestConnectionBetweenTwoPollsCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &connection{net: new(countingNetwork), servers: 1}
		time.AfterFunc(connectPollPeriod/2, func() { p.accepted.Add(1) })
		time.AfterFunc(2*connectPollPeriod, func() { p.net.ended.Add(1) })
		began := time.Now() // virtual
		const isPending = true
		p.watchForLoss(t.Context(), isPending, time.Minute, func() {})
		require.Equal(t, time.Minute+connectPollPeriod, time.Since(began))
	})
}
