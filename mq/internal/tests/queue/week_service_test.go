//go:build integration

package queue_test

import (
	"bytes"
	"context"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

var hosts = []string{"a", "b", "c"}

// The hosts of clients that belong to no node. Those on weekWorkerHost crash.
const outsideHost, weekWorkerHost = "outside", "worker"

// weekService is three processes, each with a node and workers. Only the test's goroutine uses it.
type weekService struct {
	*testing.T
	rng     *rand.Rand
	log     *slog.Logger
	network *zk.MemoryNetwork
	// startWorkers is called for each new process.
	startWorkers func(*process)

	disks     [3]*vfs.Mem
	processes [3]*process
}

// process is one run of the service's program.
type process struct {
	index  int
	node   *mq.Node
	client *mq.Client
	// life ends when the process is killed.
	life context.Context
	end  context.CancelFunc
}

// start starts the processes that do not run, and waits until all are ready.
func (s *weekService) start() {
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Minute)
	defer cancel()
	var starting errgroup.Group
	for i := range hosts {
		if s.processes[i] == nil {
			starting.Go(func() error { return s.startProcess(ctx, i) })
		}
	}
	require.NoError(s, starting.Wait())
	for _, p := range s.processes {
		require.NoError(s, p.node.Ready(ctx))
	}
}

func (s *weekService) startProcess(ctx context.Context, i int) error {
	node, err := mq.StartNode(ctx, mq.NodeConfig{
		ID: int32(i + 1), Hosts: hosts, DataDir: "data", FS: s.disks[i], Network: s.network.Host(hosts[i]), Logger: s.log,
	})
	if err != nil {
		return err
	}
	p := &process{index: i, node: node}
	p.life, p.end = context.WithCancel(s.Context())
	s.processes[i] = p

	p.client, err = node.ConnectWith(ctx, mq.ClientConfig{Logger: s.log})
	if err != nil {
		return err
	}
	s.startWorkers(p)
	return nil
}

// stop ends some processes together, as a deploy does.
func (s *weekService) stop(indexes ...int) {
	ctx, cancel := context.WithTimeout(s.Context(), 3*time.Minute)
	defer cancel()
	var stopping errgroup.Group
	for _, i := range indexes {
		stopping.Go(func() error { return s.processes[i].client.Shutdown(ctx) })
	}
	require.NoError(s, stopping.Wait())

	for _, i := range indexes {
		require.NoError(s, s.processes[i].node.Shutdown(ctx))
		s.processes[i].end()
		s.processes[i] = nil
	}
}

// kill ends a process so that neither its disk nor another host hears its last words.
func (s *weekService) kill(i int) {
	p := s.processes[i]
	if p == nil {
		return
	}
	everybody := append([]string{outsideHost, weekWorkerHost}, hosts...)
	for _, other := range everybody {
		s.network.Partition(hosts[i], other)
	}
	s.disks[i] = s.disks[i].CrashClone(s.rng)

	p.end()
	require.NoError(s, p.node.Close())
	s.processes[i] = nil
	for _, other := range everybody {
		s.network.Reset(hosts[i], other)
	}
	s.network.Heal()
}

func (s *weekService) killAll() {
	for i := range hosts {
		s.kill(i)
	}
}

// breakConnections breaks the connections of a host's clients.
func (s *weekService) breakConnections(host string) {
	for _, node := range hosts {
		s.network.Reset(host, node)
	}
}

// killWorker ends a process on weekWorkerHost so that no node hears its last words.
func (s *weekService) killWorker(p *process) {
	s.network.Isolate(weekWorkerHost, hosts...)
	s.breakConnections(weekWorkerHost)
	p.end()
	_ = p.client.Close()
	s.network.Heal()
}

// connect returns a client on a host without a node.
func (s *weekService) connect(host string) *mq.Client {
	client, err := mq.OpenWith(s.Context(), "kafka://a,b,c", mq.ClientConfig{Network: s.network.Host(host), Logger: s.log})
	require.NoError(s, err)
	s.Cleanup(func() { _ = client.Close() })
	return client
}

// restoreFromBackup takes a backup of the running service, ends the service, and gives it new disks from the backup.
func (s *weekService) restoreFromBackup() {
	var stream bytes.Buffer
	_, err := backup.Write(s.Context(), s.processes[0].client, &stream, backup.Config{})
	require.NoError(s, err)
	s.killAll()

	for i := range hosts {
		s.disks[i] = vfs.NewMem()
		cfg := backup.RestoreConfig{DataDir: "data", FS: s.disks[i], Nodes: len(hosts), Node: int32(i + 1), Name: "restored"}
		_, err := backup.Restore(s.Context(), bytes.NewReader(stream.Bytes()), cfg)
		require.NoError(s, err)
	}
}
