package launch

import (
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestServersAppendToTheirLog replaces java with a script that prints its arguments.
func TestServersAppendToTheirLog(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "java"), []byte("#!/bin/sh\necho \"$@\""), 0o700))

	log := filepath.Join(dir, "out.log")
	for _, cmd := range []*exec.Cmd{Kafka("jars", "server.properties", "-Xmx1g"), ZooKeeper("jars", "data", "-Xmx1g")} {
		p, err := Start(log, cmd)
		require.NoError(t, err)
		<-p.Exited
		p.Kill()
	}
	out, err := os.ReadFile(log)
	require.NoError(t, err)
	require.Regexp(t, `-Xmx1g -cp jars kafka.Kafka server.properties\n-Xmx1g -cp jars \S+QuorumPeerMain data/zoo.cfg\n$`, string(out))
}

func TestConfigureZooKeeper(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	require.NoError(t, ConfigureZooKeeper(dir, 2, "tickTime=200\n"))
	for name, want := range map[string]string{"myid": "2\n", "zoo.cfg": "\ntickTime=200\n"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Contains(t, string(text), want)
	}
}

func TestFourLetterWord(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil {
			defer conn.Close()
			_, _ = io.CopyN(conn, conn, 4)
		}
	}()

	response, err := FourLetterWord(l.Addr().String(), "ruok", time.Minute)
	require.NoError(t, err)
	require.Equal(t, "ruok", response)
}
