//go:build integration

package server_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// A service on three hosts goes through growth, roll-backs, lost and stale volumes, restores and deploys. A model says
// what each volume has acknowledged. Nodes that serve together must have one history, and all its jobs. The volumes of
// refused nodes must still have theirs, which the test finds out by following the error's cure.
func TestServiceThroughRollBacks(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-6", "1-2") {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			withService(t, seed, func(s *service) {
				if s.choose.IntN(4) > 0 {
					s.runAlone()
				}
				s.runThree(0)
				for range 5 {
					s.changeVolumes()
					if s.choose.IntN(3) == 0 {
						s.runAlone()
					}
					s.runThree(max(0, s.choose.Int32N(9)-5))
				}
			})
		})
	}
}

// The first host is rolled back to a snapshot from before the growth, and then starts beside the two others.
func TestFirstHostIsRolledBack(t *testing.T) {
	for _, host := range aloneHosts {
		for _, worksOn := range []bool{false, true} {
			t.Run(fmt.Sprintf("host=%s,worksOn=%t", host, worksOn), func(t *testing.T) {
				withService(t, 1, func(s *service) {
					s.runAloneAt(host)
					before := s.snapshots[0]
					s.runThree(0)
					s.putBack(before, 1)
					if !worksOn {
						require.Equal(t, allNodes, s.start(0))
						return
					}

					s.runAloneAt(host)
					require.Empty(t, s.start(0), "the old volumes must not outvote the first")
					s.runAloneAt(host)
					s.keepOnly(1)
					require.Equal(t, allNodes, s.start(0))
				})
			})
		}
	}
}

var (
	allNodes = []int32{1, 2, 3}
	// aloneHosts are where the first host runs by itself: without a node, as under file:, and as a node with the name
	// that it keeps or with another.
	aloneHosts = []string{"", "a", "lone"}
)

// history is the model of a volume. The zero value is an empty one.
type history struct {
	steps []int    // each step has a new number, so two histories have forked unless one is a prefix of the other
	jobs  []string // acknowledged
	grown bool     // several nodes vote, so the volume cannot serve alone
}

func (h history) isEmpty() bool { return len(h.steps) == 0 }

func (h history) hasForkedFrom(other history) bool {
	n := min(len(h.steps), len(other.steps))
	return !slices.Equal(h.steps[:n], other.steps[:n])
}

// volumes is a snapshot of all hosts, by node id.
type volumes struct {
	disks     [4]*vfs.Mem
	histories [4]history
}

type service struct {
	*harness.Machines
	choose     *rand.Rand // apart from Machines.Rand, whose use depends on the scheduler
	histories  [4]history // by node id
	lastStep   int
	snapshots  []volumes
	backup     []byte
	backupJobs []string
}

func withService(t *testing.T, seed uint64, fn func(*service)) {
	harness.WithMachines(t, func(m *harness.Machines) {
		ctx, cancel := context.WithTimeout(m.Context(), time.Hour)
		defer cancel()
		m.Ctx = ctx
		m.Rand = rand.New(rand.NewPCG(seed, 0))
		fn(&service{Machines: m, choose: rand.New(rand.NewPCG(seed, 1))})
	})
}

// changeVolumes does something to the volumes of the stopped service.
func (s *service) changeVolumes() {
	id := 1 + s.choose.Int32N(3)
	snapshot := s.snapshots[s.choose.IntN(len(s.snapshots))]
	switch s.choose.IntN(8) {
	case 0:
		s.putBack(s.snapshots[0], 1)
	case 1:
		s.putBack(snapshot, allNodes...)
	case 2:
		s.putBack(snapshot, id, id%3+1)
	case 3, 4:
		s.putBack(snapshot, id)
	case 5:
		s.lose(id)
	case 6:
		s.lose(id)
		s.putBack(snapshot, id%3+1)
	case 7:
		s.restore()
	}
}

func (s *service) putBack(snapshot volumes, ids ...int32) {
	for _, id := range ids {
		s.Logf("volume %d goes back to %v", id, snapshot.histories[id].steps)
		s.Disks[id] = snapshot.disks[id].Clone()
		s.histories[id] = snapshot.histories[id]
	}
}

func (s *service) lose(id int32) {
	s.Logf("volume %d is emptied", id)
	s.Disks[id] = vfs.NewMem()
	s.histories[id] = history{}
}

func (s *service) keepOnly(ids ...int32) {
	for _, id := range allNodes {
		if !slices.Contains(ids, id) {
			s.lose(id)
		}
	}
}

// restore restores the latest backup on the first host.
func (s *service) restore() {
	s.lose(1)
	s.Log("the backup is restored")
	_, err := backup.Restore(s.Ctx, bytes.NewReader(s.backup), backup.RestoreConfig{DataDir: "data", FS: s.Disks[1]})
	require.NoError(s, err)
	s.histories[1] = s.after(history{jobs: s.backupJobs})
}

// after returns h with one more step.
func (s *service) after(h history) history {
	s.lastStep++
	h.steps = append(slices.Clone(h.steps), s.lastStep)
	return h
}

func (s *service) takeSnapshot() {
	snapshot := volumes{histories: s.histories}
	for _, id := range allNodes {
		snapshot.disks[id] = s.Disks[id].CrashClone(s.Rand)
	}
	s.snapshots = append(s.snapshots, snapshot)
}

func (s *service) runAlone() {
	if !s.histories[1].grown {
		s.runAloneAt(aloneHosts[s.choose.IntN(len(aloneHosts))])
	}
}

func (s *service) runAloneAt(host string) {
	s.Logf("the first host runs alone at %q, from %v", host, s.histories[1].steps)
	if host == "" {
		cluster, err := mq.StartCluster(s.Ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: s.Disks[1], Logger: s.Config.Logger})
		require.NoError(s, err)
		defer cluster.Close()
		s.work(cluster, s.histories[1], 1)
		require.NoError(s, cluster.Shutdown(s.Ctx))
	} else {
		var err error
		s.Nodes[1], err = s.Try(time.Minute, 1, s.Disks[1], host)
		require.NoError(s, err)
		s.work(s.Nodes[1], s.histories[1], 1)
		s.stop()
	}
	s.takeSnapshot()
}

type clusterOrNode interface {
	Connect(context.Context) (*mq.Client, error)
	ZookeeperConfig() zk.ClientConfig
}

// work checks that the bus has the jobs of h, adds one, and notes the result as the history of some volumes.
func (s *service) work(b clusterOrNode, h history, ids ...int32) {
	ctx, cancel := context.WithTimeout(s.Ctx, time.Minute)
	defer cancel()
	client, err := b.Connect(ctx)
	require.NoError(s, err)
	defer client.Close()
	jobs, err := client.NewQueue(mq.JobQueue("mail"))
	require.NoError(s, err)

	h = s.after(h)
	h.jobs = append(slices.Clone(h.jobs), fmt.Sprint("job-", s.lastStep))
	require.NoError(s, jobs.Send(ctx, &mq.Message{ID: h.jobs[len(h.jobs)-1]}))
	for _, job := range h.jobs {
		found := 0
		for _, err := range jobs.Find(ctx, job) {
			require.NoError(s, err)
			found++
		}
		require.NotZero(s, found, "%s of %v is lost", job, h.jobs)
	}
	if s.backup == nil || s.choose.IntN(4) == 0 {
		var file bytes.Buffer
		_, err = backup.Write(ctx, client, &file, backup.Config{})
		require.NoError(s, err)
		s.backup, s.backupJobs = file.Bytes(), h.jobs
	}

	// A job alone leaves no entry in the ensemble's log, and two histories that differ in no entry are one to the
	// nodes.
	session, err := zk.Connect(ctx, b.ZookeeperConfig())
	require.NoError(s, err)
	require.NoError(s, session.Close())
	testwait.Sleep(time.Second) // the model takes every replica for up to date
	for _, id := range ids {
		s.histories[id] = h
	}
}

// stop ends the running nodes, by a power failure or gracefully.
func (s *service) stop() {
	if s.choose.IntN(2) == 0 {
		var all sync.WaitGroup
		for _, n := range s.Nodes {
			if n != nil {
				all.Go(func() { s.shutDown(n) })
			}
		}
		all.Wait()
	}
	s.Kill(allNodes...)
}

func (s *service) shutDown(n *mq.Node) {
	ctx, cancel := context.WithTimeout(s.Ctx, 25*time.Second)
	defer cancel()
	if err := n.Shutdown(ctx); err != nil {
		s.Error(err)
	}
}

// runThree starts all nodes, of which one may be late, cures a refusal, perhaps deploys, and stops them.
func (s *service) runThree(late int32) {
	if serving := s.start(late); len(serving) < len(allNodes) {
		s.stop()
		s.cure(serving)
		require.Equal(s, allNodes, s.start(0), "after the cure")
	}
	s.takeSnapshot()

	if s.choose.IntN(3) == 0 {
		s.Log("a deploy")
		for _, id := range allNodes {
			s.shutDown(s.Nodes[id])
			s.Kill(id)
			s.Start(id)
			s.awaitReady(id)
		}
		s.work(s.Nodes[1], s.histories[1], allNodes...)
	}
	s.stop()
}

// start starts all nodes, and returns those that serve. It checks the outcome against the model, and works on them.
func (s *service) start(late int32) (serving []int32) {
	s.Logf("all start, from %v, %v and %v; late: %d", s.histories[1].steps, s.histories[2].steps, s.histories[3].steps, late)
	var errs [4]error
	var all sync.WaitGroup
	for _, id := range allNodes {
		all.Go(func() {
			if id == late {
				testwait.Sleep(15 * time.Second) // longer than the others wait for it
			}
			s.Nodes[id], errs[id] = s.Try(40*time.Second, id, s.Disks[id], s.Config.Hosts...)
		})
	}
	all.Wait()

	mustServe := late == 0 && !s.hasFork(allNodes) && s.hasQuorum(allNodes)
	for _, id := range allNodes {
		if errs[id] == nil {
			serving = append(serving, id)
			continue
		}
		s.Log(errs[id])
		require.False(s, mustServe, "node %d is at most behind", id)
		require.ErrorContains(s, errs[id], "no-leader.md", "the error names no cure")
	}
	require.False(s, s.hasFork(serving), "two histories serve as one")
	if len(serving) == 0 {
		return nil
	}

	h := s.histories[s.newest(serving)]
	if slices.ContainsFunc(allNodes, func(id int32) bool { return !slices.Equal(s.histories[id].steps, h.steps) }) {
		s.electWhereLeaderless(s.Nodes[serving[0]])
	}
	if len(serving) == len(allNodes) {
		s.awaitReady(allNodes...)
		h.grown = true
	}
	s.work(s.Nodes[serving[0]], h, serving...)
	return serving
}

func (s *service) awaitReady(ids ...int32) {
	ctx, cancel := context.WithTimeout(s.Ctx, time.Minute)
	defer cancel()
	for _, id := range ids {
		require.NoError(s, s.Nodes[id].Ready(ctx))
	}
}

// electWhereLeaderless runs the unclean election that Health asks for. A partition waits for it if all volumes
// that were known to have its records are lost, older or refused.
func (s *service) electWhereLeaderless(n *mq.Node) {
	testwait.Sleep(12 * time.Second) // the former sessions end, and the replicas compare their logs
	client, err := n.Connect(s.Ctx)
	require.NoError(s, err)
	defer client.Close()
	topics, err := client.Topics(s.Ctx)
	require.NoError(s, err)

	var leaderless []mq.TopicPartition
	for _, topic := range topics {
		for _, p := range topic.Partitions {
			if p.Leader < 0 {
				leaderless = append(leaderless, mq.TopicPartition{Topic: topic.Name, Partition: p.Partition})
			}
		}
	}
	require.NoError(s, client.ElectLeaders(s.Ctx, mq.ElectUnclean, leaderless...))
}

func (s *service) hasFork(ids []int32) bool {
	newest := s.histories[s.newest(ids)]
	return slices.ContainsFunc(ids, func(id int32) bool { return s.histories[id].hasForkedFrom(newest) })
}

// newest returns the volume with the longest history, or 0 if all are empty.
func (s *service) newest(ids []int32) (newest int32) {
	for _, id := range ids {
		if len(s.histories[id].steps) > len(s.histories[newest].steps) {
			newest = id
		}
	}
	return newest
}

// hasQuorum reports whether volumes with one history can elect a leader beside empty ones.
func (s *service) hasQuorum(ids []int32) bool {
	withData := slices.DeleteFunc(slices.Clone(ids), func(id int32) bool { return s.histories[id].isEmpty() })
	return len(withData) >= 2 || !s.histories[s.newest(ids)].grown
}

// cure does what the manual says: it chooses the history that stays, mostly a refused one, and empties the other
// volumes.
func (s *service) cure(served []int32) {
	refused := slices.DeleteFunc(slices.Clone(allNodes), func(id int32) bool { return slices.Contains(served, id) || s.histories[id].isEmpty() })
	kept := served
	if len(refused) > 0 && (len(served) == 0 || s.choose.IntN(3) > 0) {
		kept = []int32{refused[s.choose.IntN(len(refused))]}
	}
	s.keepOnly(kept...)
	if s.hasQuorum(kept) {
		return
	}

	id := kept[0]
	s.Logf("volume %d is the survivor", id)
	server := zk.ServerSpec{ID: int64(id), Peer: "localhost:0"}
	_, err := zk.Recover(zk.Config{ID: server.ID, Servers: []zk.ServerSpec{server}, DataDir: fmt.Sprint("data/zk-", id), FS: s.Disks[id]})
	require.NoError(s, err)
	s.histories[id] = s.after(history{jobs: s.histories[id].jobs})
}
