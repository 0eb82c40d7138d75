package backup_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// postponer is a queue on three replicas, in which one job in fifty postpones itself for a month.
type postponer struct {
	*testing.T
	cluster *mqtest.Cluster
	client  *mq.Client
	queue   *mq.Queue
	sent    int
	waiting []string // the subjects of the postponed jobs
}

const thinSegmentBytes = 64 << 10

// startPostponer starts a cluster in which broker 1 leads the queue.
func startPostponer(t *testing.T) *postponer {
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1, Broker: mq.Config{OffsetsTopicNumPartitions: 1}})
	p := &postponer{T: t, cluster: c, client: c.Connect()}
	configs := map[string]string{"internal.segment.bytes": fmt.Sprint(thinSegmentBytes)}
	require.NoError(t, p.client.CreateTopic(t.Context(), mq.TopicSpec{Name: "mail", Partitions: 1, Configs: configs}))
	p.queue = must(p.client.NewQueue(mq.JobQueue("mail")))(t)
	c.MoveLeader("mail", 0, 1)
	return p
}

// work sends jobs of seven segments, and handles each once.
func (p *postponer) work() { p.workBatches(20) }

// workBatches sends batches of ten jobs, two of which fill a segment, and handles each job once.
func (p *postponer) workBatches(n int) {
	for range n {
		var jobs []*mq.Message
		for range 10 {
			subject := fmt.Sprint("now.", p.sent)
			if p.sent%50 == 0 {
				subject = fmt.Sprint("later.", p.sent)
				p.waiting = append(p.waiting, subject)
			}
			jobs = append(jobs, &mq.Message{Subject: subject, Value: fmt.Appendf(nil, "<job>%2200d", p.sent)})
			p.sent++
		}
		require.NoError(p, p.queue.Send(p.Context(), jobs...))
	}

	ctx, cancel := context.WithTimeout(p.Context(), 3*time.Second)
	defer cancel()
	require.NoError(p, p.queue.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		if strings.HasPrefix(m.Subject, "later") {
			return mq.Postpone(30 * 24 * time.Hour)
		}
		return nil
	}))
}

// filesWithJobs returns the contents of those files of a broker that have jobs, by name.
func (p *postponer) filesWithJobs(broker int32) map[string][]byte {
	disk := p.cluster.Disk(broker)
	files := map[string][]byte{}
	for names := []string{"."}; len(names) > 0; names = names[1:] {
		children, _ := disk.ReadDir(names[0])
		for _, child := range children {
			names = append(names, path.Join(names[0], child))
		}
		if data, _ := vfs.ReadFile(disk, names[0], 1<<30); bytes.Contains(data, []byte("<job>")) {
			files[names[0]] = data
		}
	}
	return files
}

func (p *postponer) jobsOnDisk(broker int32) (n int) {
	for _, data := range p.filesWithJobs(broker) {
		n += bytes.Count(data, []byte("<job>"))
	}
	return n
}

// requireThinned demands that a few segments are left, and that no broker has a job which consumers cannot read.
func (p *postponer) requireThinned(brokers ...int32) {
	p.Helper()
	testwait.Sleep(time.Minute)
	readable := len(p.cluster.Records("mail"))
	require.Less(p, readable, 2*len(p.waiting)+3*thinSegmentBytes/2200)
	for _, broker := range brokers {
		require.Equal(p, readable, p.jobsOnDisk(broker), "broker %d", broker)
	}
}

// damage flips a byte of a job in the oldest file of a stopped broker.
func (p *postponer) damage(broker int32) {
	files := p.filesWithJobs(broker)
	name := slices.Min(slices.Collect(maps.Keys(files)))
	f := must(p.cluster.Disk(broker).OpenFile(name, os.O_RDWR, 0))(p)
	must(f.WriteAt([]byte("!"), int64(bytes.Index(files[name], []byte("<job>")))))(p)
	require.NoError(p, f.Sync())
	require.NoError(p, f.Close())
}

// finishAll ends the waits, and returns the subjects of the jobs that run.
func finishAll(t *testing.T, q *mq.Queue) (subjects []string) {
	must(q.RetryAllNow(t.Context()))(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	var mu sync.Mutex
	require.NoError(t, q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		mu.Lock()
		defer mu.Unlock()
		subjects = append(subjects, m.Subject)
		return nil
	}))
	return subjects
}

func TestThinnedQueueThroughKillsARepairAndABackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startPostponer(t)
		c := p.cluster
		p.work()
		p.requireThinned(1, 2, 3)

		// The leader misses a thinning, and returns under a leader that has only followed it.
		p.work()
		c.Kill(1)
		second := c.WaitLeader("mail", 0, 1)
		p.work()
		p.requireThinned(2, 3)
		c.MoveLeader("mail", 0, 5-second)
		c.Restart(1)
		p.requireThinned(1, 2, 3)

		// The damaged files have jobs that the leader has removed. They are not kept as their last copy.
		c.MoveLeader("mail", 0, 1)
		p.work()
		c.Stop(2)
		p.damage(2)
		p.requireThinned(1, 3)
		c.Restart(2)
		p.requireThinned(1, 2, 3)
		c.MoveLeader("mail", 0, 2)

		stream := must(writeWhile(t, p.client, backup.Config{}, func() {
			require.ElementsMatch(t, p.waiting, finishAll(t, p.queue))
		}))(t)
		again := must(restored(t, stream).Connect().NewQueue(mq.JobQueue("mail")))(t)
		require.ElementsMatch(t, p.waiting, finishAll(t, again))
	})
}

// The follower's log never grows to a size at which a leader would thin it.
func TestSmallFollowerErasesWhatWasThinnedInItsAbsence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startPostponer(t)
		p.workBatches(1)
		p.cluster.Stop(2)

		p.workBatches(3)
		filler := make([]byte, thinSegmentBytes-500) // leaves the next job a segment of its own
		_, _ = rand.Read(filler)
		require.NoError(t, p.queue.Send(t.Context(), &mq.Message{Value: filler}))
		require.NoError(t, p.queue.Send(t.Context(), &mq.Message{Value: append([]byte("<job>"), filler[:1000]...)}))
		p.workBatches(0)
		p.requireThinned(1, 3)

		p.cluster.MoveLeader("mail", 0, 3) // which knows no gaps until it is asked
		p.cluster.Restart(2)
		p.requireThinned(1, 2, 3)
	})
}

// The damaged files have dropped letters that the leader has removed, the last one too. They are not set aside.
func TestRepairOfAThinnedTopicOfDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startPostponer(t)
		for i := range 5 {
			require.NoError(t, p.queue.Send(t.Context(), &mq.Message{Value: fmt.Append(nil, "<job>", i)}))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		require.NoError(t, p.queue.Receive(ctx, func(context.Context, *mq.Message) error { return mq.Reject(nil) }))
		p.cluster.MoveLeader("dlq.mail", 0, 1)
		testwait.Sleep(2 * time.Minute) // until only the dead letters are left
		p.cluster.Stop(2)
		p.damage(2)
		require.Equal(t, 3, must(p.queue.DropLetters(t.Context(), refsOfLetters(t, p.queue, 1, 3, 4)...))(t))
		testwait.Sleep(3 * time.Minute)

		p.cluster.Restart(2)
		testwait.Sleep(3 * time.Minute)
		require.Equal(t, 2, p.jobsOnDisk(2))
		p.cluster.MoveLeader("dlq.mail", 0, 2)
		require.Equal(t, 2, must(p.queue.Redrive(t.Context()))(t))
	})
}

// refsOfLetters returns the references of the dead letters at some places in a queue's list.
func refsOfLetters(t *testing.T, q *mq.Queue, places ...int) (refs []string) {
	place := 0
	for m, err := range q.DeadLetters(t.Context()) {
		require.NoError(t, err)
		if slices.Contains(places, place) {
			refs = append(refs, m.Ref)
		}
		place++
	}
	return refs
}
